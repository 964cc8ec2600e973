// Package awsconfig finds settings and credentials where the AWS tools do: in the profiles of ~/.aws/config and
// ~/.aws/credentials. Unlike those tools, it asks a metadata service only in InstanceRole. No error quotes a file.
package awsconfig

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"strings"

	"gopkg.in/ini.v1"

	"github.com/opencurve/curve-nbd/internal/text/textfile"
)

const maxFileSize = 1 << 20

// sections has the settings of "profile NAME" and "services NAME". A nested setting is named like "s3.endpoint_url".
type sections map[string]map[string]string

// Profile is what both files say under one name.
type Profile struct {
	Name string
	all  sections
}

// Load reads a profile of this process's user. "" is the default profile, which need not exist.
func Load(name string) (Profile, error) {
	p := Profile{Name: cmp.Or(name, "default"), all: sections{}}
	config := inHome(cmp.Or(os.Getenv("AWS_CONFIG_FILE"), "~/.aws/config"))
	keys := inHome(cmp.Or(os.Getenv("AWS_SHARED_CREDENTIALS_FILE"), "~/.aws/credentials"))
	if err := cmp.Or(p.all.read(config, ""), p.all.read(keys, "profile ")); err != nil {
		return p, err
	}
	if name != "" && p.all["profile "+name] == nil {
		return p, fmt.Errorf("no profile %q: it needs a section [profile NAME] in %q, or [NAME] in %q", name, config, keys)
	}
	return p, nil
}

func inHome(path string) string {
	rest, ok := strings.CutPrefix(path, "~/")
	if !ok {
		return path
	}
	home := os.Getenv("HOME")
	if home == "" { // as in a systemd unit
		if u, err := user.Current(); err == nil {
			home = u.HomeDir
		}
	}
	return filepath.Join(cmp.Or(home, "/"), rest)
}

// read adds a file, with a prefix before the name of each section.
func (all sections) read(path, prefix string) error {
	text, err := textfile.Read(path, maxFileSize)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	file, err := ini.LoadSources(ini.LoadOptions{
		InsensitiveKeys: true, AllowNestedValues: true, IgnoreInlineComment: true, IgnoreContinuation: true, PreserveSurroundedQuote: true,
	}, []byte(text))
	if err != nil {
		return fmt.Errorf("%q has a line that is neither [SECTION] nor NAME = VALUE: correct it", path)
	}
	for _, section := range file.Sections() {
		name := prefix + strings.Join(strings.Fields(strings.ReplaceAll(section.Name(), `"`, "")), " ")
		if name == "default" {
			name = "profile default"
		}
		if all[name] == nil {
			all[name] = map[string]string{}
		}
		for _, key := range section.Keys() {
			all[name][key.Name()] = key.Value()
			for _, line := range key.NestedValues() {
				inner, value, _ := strings.Cut(line, "=")
				all[name][key.Name()+"."+strings.TrimSpace(inner)] = value
			}
		}
	}
	return nil
}

// get drops a comment and quotes.
func (all sections) get(section, setting string) string {
	return strings.Trim(regexp.MustCompile(`\s[#;].*`).ReplaceAllString(all[section][setting], ""), " \t\"'")
}

// Get returns a setting, or "".
func (p Profile) Get(setting string) string { return p.all.get("profile "+p.Name, setting) }

// Path is Get for the name of a file.
func (p Profile) Path(setting string) string { return inHome(p.Get(setting)) }

// Endpoint returns the URL of the service "s3" or "sts", or "".
func (p Profile) Endpoint(service string) string {
	own := service + ".endpoint_url"
	return cmp.Or(p.all.get("services "+p.Get("services"), own), p.Get(own), p.Get("endpoint_url"))
}
