package member

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/goccy/go-yaml"
	"github.com/google/renameio/v2"

	"github.com/opencurve/curve-nbd/internal/text/configfile"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// Marks in the gateway's settings, by which `cluster leave` finds what was changed.
const (
	disabledMark = "# before the cluster: "
	addedMark    = " # while this machine belongs to the cluster"
)

func readYAML(path string, into any) error {
	text, err := configfile.Read(path)
	if err != nil {
		return err
	}
	return configfile.Unmarshal(path, text, into)
}

func writeYAML(path, comment string, value any) error {
	text, err := yaml.Marshal(value)
	if err != nil {
		return err
	}
	return writeText(path, "# "+comment+"\n"+string(text))
}

// writeText replaces a file durably. An existing file keeps its mode, and a link keeps pointing to it.
func writeText(path, text string) error {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}
	dir := filepath.Dir(path)
	if err := renameio.WriteFile(path, []byte(text), 0o644, renameio.IgnoreUmask(), renameio.WithTempDir(dir)); err != nil {
		return err
	}
	return disk.OS().SyncDir(dir)
}

// gatewaySettings is the operator's configuration file. It is edited line by line, to keep its comments.
type gatewaySettings struct {
	path, text string
	values     map[string]any
}

func readGatewaySettings(path string) (gatewaySettings, error) {
	text, err := configfile.Read(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return gatewaySettings{}, err
	}
	return parseGatewaySettings(path, text)
}

func parseGatewaySettings(path, text string) (gatewaySettings, error) {
	g := gatewaySettings{path: path, text: text}
	err := configfile.Unmarshal(path, text, &g.values)
	return g, err
}

// get returns a setting as its flag would take it, with commas in a list.
func (g gatewaySettings) get(key string) string {
	values, isList := g.values[key].([]any)
	if !isList && g.values[key] != nil {
		values = []any{g.values[key]}
	}
	var texts []string
	for _, v := range values {
		texts = append(texts, fmt.Sprint(v))
	}
	return strings.Join(texts, ",")
}

// onCluster returns the text without data_dir, and with each of the added keys that it lacks.
func (g gatewaySettings) onCluster(added map[string]any) (string, error) {
	var text strings.Builder
	for line := range strings.Lines(g.text) {
		if key, _, _ := strings.Cut(line, ":"); strings.Trim(key, ` "'`) == "data_dir" {
			text.WriteString(disabledMark)
		}
		text.WriteString(strings.TrimSuffix(line, "\n") + "\n")
	}
	want := maps.Clone(added)
	maps.Copy(want, g.values)
	delete(want, "data_dir")
	for _, key := range slices.Sorted(maps.Keys(added)) {
		if _, has := g.values[key]; !has {
			value, _ := yaml.MarshalWithOptions(added[key], yaml.JSON()) // the comparison below finds an error
			fmt.Fprintf(&text, "%s: %s%s\n", key, strings.TrimSpace(string(value)), addedMark)
		}
	}
	return text.String(), g.checkEdit(text.String(), want)
}

// with returns the text with other values for some keys. Each stays in its place, with the mark of onCluster.
func (g gatewaySettings) with(changes map[string]any) (string, error) {
	var text strings.Builder
	want, left := map[string]any{}, maps.Clone(changes)
	maps.Copy(want, g.values)
	maps.Copy(want, changes)
	write := func(key, mark string) {
		value, _ := yaml.MarshalWithOptions(changes[key], yaml.JSON()) // the comparison below finds an error
		fmt.Fprintf(&text, "%s: %s%s\n", key, strings.TrimSpace(string(value)), mark)
		delete(left, key)
	}
	replacing := false
	for line := range strings.Lines(g.text) {
		key, _, _ := strings.Cut(line, ":")
		_, changed := left[key]
		replacing = changed || replacing && strings.ContainsAny(line[:1], " -]")
		switch {
		case changed && strings.Contains(line, addedMark):
			write(key, addedMark)
		case changed:
			write(key, "")
		case !replacing:
			text.WriteString(strings.TrimSuffix(line, "\n") + "\n")
		}
	}
	for _, key := range slices.Sorted(maps.Keys(left)) {
		write(key, "")
	}
	if fmt.Sprint(want) == fmt.Sprint(g.values) {
		return g.text, nil
	}
	return text.String(), g.checkEdit(text.String(), want)
}

// checkEdit returns an error unless an edited text has exactly the wanted values.
func (g gatewaySettings) checkEdit(text string, want map[string]any) error {
	if got, err := parseGatewaySettings(g.path, text); err != nil || fmt.Sprint(got.values) != fmt.Sprint(want) {
		return plain.UsageErrorf("cannot edit %s: write each setting as `key: value` at the start of a line of its own", g.path)
	}
	return nil
}

// offCluster returns the text without the changes of onCluster. The key mds goes even if the operator has rewritten it.
func (g gatewaySettings) offCluster() string {
	var text strings.Builder
	inMDS := false
	for line := range strings.Lines(g.text) {
		inMDS = strings.HasPrefix(line, "mds:") || inMDS && strings.ContainsAny(line[:1], " -]")
		if !inMDS && !strings.Contains(line, addedMark) {
			text.WriteString(strings.TrimPrefix(line, disabledMark))
		}
	}
	return text.String()
}
