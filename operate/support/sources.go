package support

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/goccy/go-yaml"

	"github.com/opencurve/curve-nbd/internal/text/configfile"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/pki"
)

const (
	maxFileBytes = 4 << 20
	redacted     = "REDACTED"
)

// Sources says where the parts of an archive come from.
type Sources struct {
	Gateway admin.Gateway
	Version any
	// Config is the configuration file, and Playground the directory of `cluster up`. Neither need exist.
	Config, Playground string
	// Keys are those of all settings.
	Keys []string
	// Cluster lists the servers to ask through Links. It may be empty.
	Cluster topology.Status
	Links   *pki.Links
}

// part is a file of the archive. data and err are the results of read.
type part struct {
	name string
	read reader
	data []byte
	err  error
}

type reader func(context.Context) ([]byte, error)

func (s Sources) parts() (parts []part) {
	add := func(name string, read reader) { parts = append(parts, part{name: name, read: read}) }
	addFile := func(name, path string, read func(string) ([]byte, error)) {
		if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
			add(name, func(context.Context) ([]byte, error) { return read(path) })
		}
	}
	addDir := func(name, dir, extension string, read func(string) ([]byte, error)) {
		entries, err := os.ReadDir(dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			add(name, func(context.Context) ([]byte, error) { return nil, err })
		}
		for _, e := range entries {
			if e.Type().IsRegular() && filepath.Ext(e.Name()) == extension {
				addFile(name+e.Name(), filepath.Join(dir, e.Name()), read)
			}
		}
	}
	add("version.json", func(context.Context) ([]byte, error) { return json.MarshalIndent(s.Version, "", "  ") })
	addFile("kernel.txt", "/proc/version", tail)
	for _, name := range strings.Fields("overview status health cluster gateways tasks volumes iostat history df events settings") {
		add(name+".json", s.view(name))
	}
	add("metrics.txt", s.view("metrics"))
	add("goroutines.txt", s.view("goroutines"))
	add("logs/gateway.log", s.view("log"))
	add("logs/journal.log", journal)
	addFile("logs/background.log", strings.TrimPrefix(s.Gateway.Address, "unix:")+".log", tail)
	addFile("settings/curve-nbd.yaml", s.Config, s.settings)
	addDir("settings/servers/", filepath.Join(filepath.Dir(s.Config), "servers"), ".yaml", s.settings)
	description := filepath.Join(s.Playground, "cluster.json")
	addFile("playground/cluster.json", description, tail)
	if _, err := os.Stat(description); err == nil {
		addDir("playground/", filepath.Join(s.Playground, "logs"), ".log", tail)
	}
	return append(parts, s.serverParts()...)
}

// view reads a view as JSON, or as text if it is a string.
func (s Sources) view(name string) reader {
	return func(ctx context.Context) ([]byte, error) {
		var raw json.RawMessage
		if err := s.Gateway.View(ctx, name, url.Values{"limit": {"0"}}, &raw); err != nil {
			return nil, err
		}
		if text := ""; json.Unmarshal(raw, &text) == nil {
			return []byte(text), nil
		}
		return json.MarshalIndent(raw, "", "  ")
	}
}

func journal(ctx context.Context) ([]byte, error) {
	out, err := exec.CommandContext(ctx, "journalctl", "--quiet", "--output=short-iso-precise", "--lines=20000", "--unit=curve-nbd*").CombinedOutput()
	if err != nil {
		err = fmt.Errorf("journalctl: %w: %.200s", err, redact(bytes.TrimSpace(out)))
	} else if len(out) == 0 {
		err = errors.New("the journal has no entries of curve-nbd that this user may read")
	}
	return out, err
}

// settings reads a configuration file, and keeps only the values of known keys: all else may hold a secret.
func (s Sources) settings(path string) ([]byte, error) {
	text, err := configfile.Read(path)
	if err != nil {
		return nil, err
	}
	file, err := configfile.Parse(path, text)
	for key := range file.Values {
		if key == "token" || !slices.Contains(s.Keys, key) {
			file.Values[key] = redacted
		}
	}
	data, encodeErr := yaml.Marshal(file.Values)
	return data, errors.Join(err, encodeErr)
}

// tail reads the last lines of a file.
func tail(path string) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	_, tooShort := file.Seek(-maxFileBytes, io.SeekEnd)
	data, err := io.ReadAll(io.LimitReader(file, maxFileBytes))
	if tooShort == nil {
		_, data, _ = bytes.Cut(data, []byte("\n"))
	}
	return data, err
}
