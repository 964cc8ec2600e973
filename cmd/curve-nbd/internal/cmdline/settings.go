package cmdline

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/goccy/go-yaml"
	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
)

// A setting is a flag that may also stand in the environment and in the
// configuration file: --data-dir is CURVE_DATA_DIR and data_dir. A flag is a
// setting if it has an environment variable; cli reads that one, and
// ApplySettings the file. The flag beats the variable beats the file.

const (
	defaultConfigFile = "/etc/curve/curve-nbd.yaml"
	// maxConfigBytes is far above any real file and keeps a wrong path (a disk
	// image, /dev/zero) from being read to its end.
	maxConfigBytes = 1 << 20
)

// Env names the environment variable of a setting.
func Env(flag string) []string {
	return []string{"CURVE_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))}
}

// SettingKey names the setting in the configuration file.
func SettingKey(flag string) string { return strings.ReplaceAll(flag, "-", "_") }

// ConfigFlag is what every command with settings takes.
func ConfigFlag() cli.Flag {
	return &cli.StringFlag{
		Name: "config", Usage: "read settings from `FILE`", Value: defaultConfigFile, EnvVars: Env("config"),
	}
}

// ApplySettings fills the command's settings that neither flag nor environment
// gave from the configuration file.
func ApplySettings(ctx *cli.Context) error {
	if !HasFlag(ctx.Command.Flags, "config") {
		return nil
	}
	path := ctx.String("config")
	file, err := readConfig(path, ctx.IsSet("config"))
	if err != nil {
		return err
	}
	known := settingsOf(ctx.App)
	for _, key := range slices.Sorted(maps.Keys(file)) {
		if !known[key] {
			return usage.Errorf("%s: unknown key %q: the keys are %s", path, key, strings.Join(slices.Sorted(maps.Keys(known)), ", "))
		}
	}
	for _, f := range ctx.Command.Flags {
		name := f.Names()[0]
		value, given := file[SettingKey(name)]
		if !given || !IsSetting(f) || ctx.IsSet(name) {
			continue
		}
		if err := setFrom(ctx, name, value); err != nil {
			return usage.Errorf("%s: key %s: %v", path, SettingKey(name), err)
		}
		ctx.Context = context.WithValue(ctx.Context, fromFile(name), true)
	}
	return nil
}

type fromFile string

// FromFile reports whether ApplySettings took a setting from the configuration file.
func FromFile(ctx *cli.Context, flag string) bool { return ctx.Context.Value(fromFile(flag)) != nil }

// Setting returns a setting for a command that does not have its flag; "" if it is not set, and
// a list with commas.
func Setting(ctx *cli.Context, flag string) string {
	if value := os.Getenv(Env(flag)[0]); value != "" {
		return value
	}
	file, _ := readConfig(ctx.String("config"), false) // ApplySettings has reported what is wrong
	values, isList := file[SettingKey(flag)].([]any)
	if value := file[SettingKey(flag)]; !isList && value != nil {
		values = []any{value}
	}
	var texts []string
	for _, v := range values {
		texts = append(texts, fmt.Sprint(v))
	}
	return strings.Join(texts, ",")
}

// readConfig reads the file at path; without one there are no settings, unless
// it was asked for by name.
func readConfig(path string, required bool) (map[string]any, error) {
	file, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) && !required {
		return nil, nil
	}
	if err != nil {
		return nil, usage.Errorf("configuration file: %v", err)
	}
	defer file.Close()
	text, err := io.ReadAll(io.LimitReader(file, maxConfigBytes+1))
	switch {
	case err != nil:
		return nil, usage.Errorf("configuration file: %v", err)
	case len(text) > maxConfigBytes:
		return nil, usage.Errorf("configuration file %s is larger than %d bytes: is it the right file?", path, maxConfigBytes)
	}
	return parseConfig(path, text)
}

func parseConfig(path string, text []byte) (map[string]any, error) {
	var values map[string]any
	if err := yaml.Unmarshal(text, &values); err != nil {
		return nil, usage.Errorf("configuration file %s: want YAML lines like `data_dir: PATH`: %s",
			path, strings.TrimSpace(yaml.FormatError(err, false, false)))
	}
	return values, nil
}

// setFrom gives a flag the value of a YAML node: a scalar, or a list of them.
func setFrom(ctx *cli.Context, name string, value any) error {
	values, isList := value.([]any)
	if !isList {
		values = []any{value}
	}
	for _, v := range values {
		switch v.(type) {
		case string, bool, int64, uint64, float64, int:
		default:
			return fmt.Errorf("want a text, a number, true or false, or a list of them; found %T", v)
		}
		if err := ctx.Set(name, fmt.Sprint(v)); err != nil {
			return err
		}
	}
	return nil
}

// settingsOf is every key a configuration file may hold: all commands share
// one file.
func settingsOf(app *cli.App) map[string]bool {
	keys := map[string]bool{}
	EachCommand(app.Commands, func(c *cli.Command) {
		for _, f := range c.Flags {
			if IsSetting(f) && f.Names()[0] != "config" {
				keys[SettingKey(f.Names()[0])] = true
			}
		}
	})
	return keys
}

// IsSetting reports whether a flag may also stand in the environment and in the configuration file.
func IsSetting(f cli.Flag) bool {
	doc, ok := f.(cli.DocGenerationFlag)
	return ok && len(doc.GetEnvVars()) > 0
}
