package cmdline

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/internal/text/configfile"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// A setting is a flag that may also stand in the environment and in the
// configuration file: --data-dir is CURVE_DATA_DIR and data_dir. A flag is a
// setting if it has an environment variable; cli reads that one, and
// ApplySettings the file. The flag beats the variable beats the file.

const defaultConfigFile = "/etc/curve/curve-nbd.yaml"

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
	if file.Warning != "" {
		warn(ctx.App, "%s", file.Warning)
	}
	known := settingsOf(ctx.App)
	for _, key := range slices.Sorted(maps.Keys(file.Values)) {
		if known[key] == nil {
			meant := nearest(SettingKey(strings.TrimPrefix(strings.TrimLeft(key, "-"), "CURVE_")), Keys(ctx.App))
			return plain.UsageErrorf("%s: unknown key %+.60q. %sThe keys are the flags of the servers with _ for -, such as data_dir", path, key, didYouMean(meant))
		}
	}
	for _, f := range ctx.Command.Flags {
		name := f.Names()[0]
		if _, given := file.Values[SettingKey(name)]; !given || !IsSetting(f) || ctx.IsSet(name) {
			continue
		}
		if err := setFrom(ctx, f, file, path+": key "+SettingKey(name)); err != nil {
			return err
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
	f, text := settingsOf(ctx.App)[SettingKey(flag)], os.Getenv(Env(flag)[0])
	if text == "" {
		file, _ := readConfig(ctx.String("config"), false) // ApplySettings has reported what is wrong
		texts, _, _ := textsOf(f, file)
		text = strings.Join(texts, ",")
	}
	if value, _, err := parseValue(f, text); err == nil {
		return value
	}
	return text
}

// readConfig reads the file at path; without one there are no settings, unless
// it was asked for by name.
func readConfig(path string, required bool) (configfile.File, error) {
	text, err := configfile.Read(path)
	if missing := errors.Is(err, fs.ErrNotExist); missing && required {
		return configfile.File{}, plain.UsageErrorf("configuration file: %v", err)
	} else if err != nil && !missing {
		return configfile.File{}, err
	}
	return configfile.Parse(path, text)
}

// setFrom gives a flag its value from the file.
func setFrom(ctx *cli.Context, f cli.Flag, file configfile.File, where string) error {
	texts, doubt, err := textsOf(f, file)
	if err != nil {
		return plain.UsageErrorf("%s: %v", where, err)
	} else if doubt != "" {
		warn(ctx.App, "%s: %s", where, doubt)
	}
	for _, text := range texts {
		value, err := readValue(ctx.App, f, where, text)
		if err != nil {
			return err
		}
		if err := ctx.Set(f.Names()[0], value); err != nil {
			return plain.UsageErrorf("%s: %v", where, err)
		}
	}
	return nil
}

// textsOf returns the value of a setting in the file: a scalar, or a list of them.
func textsOf(f cli.Flag, file configfile.File) (texts []string, doubt string, err error) {
	key := SettingKey(f.Names()[0])
	values, isList := file.Values[key].([]any)
	if !isList {
		values = []any{file.Values[key]}
	}
	for _, v := range values {
		switch v.(type) {
		case string, bool, int64, uint64, float64, int:
			texts = append(texts, fmt.Sprint(v))
		case nil:
			return nil, "", errors.New("it has no value, which is also what ~ alone means in YAML: give one, or remove the line")
		default:
			return nil, "", errors.New("it has a nested value: give a text, a number, true or false, or a list of them")
		}
	}
	if _, takesList := f.(*cli.StringSliceFlag); len(texts) > 1 && !takesList {
		return texts, "it takes one value, so only the last of the list counts", nil
	}
	written, isNumber := file.Written[key]
	if !isNumber || written == texts[0] {
		return texts, "", nil
	}
	// A name, or a directory that exists, keeps the meaning that YAML gives it: volumes may depend on it.
	_, missing := os.Lstat(texts[0])
	_, _, noCount := plain.ParseCount(written)
	if isPath(f) && errors.Is(missing, fs.ErrNotExist) || kindOf(f) == "N" && noCount == nil {
		return []string{written}, "", nil
	}
	return texts, fmt.Sprintf("YAML reads %s as the number %s: write that, or use quotes", written, texts[0]), nil
}

// Keys lists the keys of the configuration file.
func Keys(app *cli.App) []string { return slices.Sorted(maps.Keys(settingsOf(app))) }

// settingsOf is every key a configuration file may hold: all commands share
// one file.
func settingsOf(app *cli.App) map[string]cli.Flag {
	keys := map[string]cli.Flag{}
	EachCommand(app.Commands, func(c *cli.Command) {
		for _, f := range c.Flags {
			if IsSetting(f) && f.Names()[0] != "config" {
				keys[SettingKey(f.Names()[0])] = f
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
