package main

import (
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"
	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/encoding/unicode/utf32"

	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/operate/host/curvetab"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/testkit/saved"
)

// valueSeen returns a setting as it reaches serve, and the warnings and the error.
func valueSeen(name string, args ...string) (value, said string) {
	var stderr strings.Builder
	app := newApp(io.Discard, &stderr)
	app.Command("serve").Action = func(ctx *cli.Context) error {
		err := cmdline.ApplySettings(ctx)
		if err == nil {
			value = publicSettings(ctx)[name]
		}
		return err
	}
	argv, err := cmdline.Tidy(app, append([]string{"curve-nbd", "serve"}, args...))
	if err == nil {
		err = app.Run(argv)
	}
	if err != nil {
		stderr.WriteString(err.Error())
	}
	return value, stderr.String()
}

func TestValuesMeanTheSameInFlagVariableAndFile(t *testing.T) {
	t.Setenv("HOME", "/home/ann")
	for _, c := range []struct{ name, text, want, says string }{
		{"recycle-keep", "7d", "168h0m0s", ""}, {"recycle-keep", "1w", "168h0m0s", ""}, {"recycle-keep", "24H", "24h0m0s", ""},
		{"recycle-keep", "1 hour 30min", "1h30m0s", ""}, {"recycle-keep", "daily", "24h0m0s", ""}, {"recycle-keep", "0", "0s", ""},
		{"recycle-keep", "7", "", "unit is missing"}, {"recycle-keep", "1M", "", "minutes or months"}, {"recycle-keep", "99999w", "", "292 years"},
		{"max-connections", "5k", "5000", ""}, {"max-connections", "0x10", "16", ""}, {"max-connections", "0500", "500", "octal"},
		{"max-connections", "5,000", "", "without separators"},
		{"max-inflight-bytes", "10240", "10240", "no unit"}, {"max-inflight-bytes", "1.5", "1.5", "no unit"},
		{"read-only", "no", "false", ""}, {"read-only", "On", "true", ""}, {"read-only", "maybe", "", "true or false"},
		{"data-dir", "~/v", "/home/ann/v", ""}, {"data-dir", "$HOME/v", "/home/ann/v", ""}, {"data-dir", "$X/v", "$X/v", "literally"},
		{"data-dir", "2026.10", "2026.10", ""}, {"data-dir", "010", "010", ""}, {"data-dir", "“v”", "“v”", "typographic"},
		{"nbd-listen", "tcp://127.0.0.1:1,127.0.0.1:2,unix:///s,unix:1", "[tcp:127.0.0.1:1 tcp:127.0.0.1:2 unix:/s unix:1]", ""},
		{"log-level", "INFO", "info", ""}, {"http-listen", "off", "", ""},
		{"http-listen", "http://localhost:1/", "localhost:1", ""}, {"mds", "tcp:a:1, tcp:2", "[a:1 tcp:2]", ""},
		{"mds", strings.Repeat("a:1,", 7000), "", "at most 64"},
	} {
		t.Run(fmt.Sprintf("%s=%.20s", c.name, c.text), func(t *testing.T) {
			check := func(args ...string) {
				t.Helper()
				if got, said := valueSeen(c.name, args...); got != c.want || !strings.Contains(said, c.says) || c.says == "" && said != "" {
					t.Errorf("got %q and %q, want %q and %q", got, said, c.want, c.says)
				}
			}
			check("--" + c.name + "=" + c.text)
			check("--config", configFile(t, cmdline.SettingKey(c.name)+": "+c.text))
			t.Setenv(cmdline.Env(c.name)[0], c.text)
			check()
		})
	}
}

func TestDirectoryOfAnEarlierReadingStaysInUse(t *testing.T) {
	t.Chdir(t.TempDir())
	for written, made := range map[string]string{"~/v": "~/v", "2026.10": "2026.1", "010": "8"} {
		if err := os.MkdirAll(made, 0o700); err != nil {
			t.Fatal(err)
		}
		if got, said := valueSeen("data-dir", "--config", configFile(t, "data_dir: "+written)); got != made || said == "" {
			t.Errorf("%s: %q, %q", written, got, said)
		}
	}
}

func TestMistakesInSettingsAreNamed(t *testing.T) {
	for text, cause := range map[string]string{
		"data-dir: x": `Did you mean "data_dir"`, "CURVE_DATA_DIR: x": `Did you mean "data_dir"`, "data_dir:": "no value",
		"# c\nexport CURVE_MDS=x": "line 2 has =", "data_dir:x": "space after the colon", "mds:\n\t- a:1": "tab",
		"mds: [::1]:6700": "IPv6", "memory: true\n---\ndata_dir: x": "line 3 on are ignored", "data_dir: [a, b]": "only the last",
		"mds: " + strings.Repeat("[", 200_000): "32768 bytes", "mds: " + strings.Repeat("[", 2000): "8 deep", strings.Repeat("- ", 9000): "tokens",
		"# \xe9\nmemory: no # \xe9\ndata_dir: B\xfcro": "line 3 that is not UTF-8",
	} {
		if _, said := valueSeen("", "--config", configFile(t, text)); !strings.Contains(said, cause) {
			t.Errorf("%.40q: got %q, want %q", text, said, cause)
		}
	}
}

func TestFilesAreReadHoweverTheyWereSaved(t *testing.T) {
	ctx := cli.NewContext(newApp(io.Discard, io.Discard), nil, nil)
	for _, c := range []struct {
		text, want string
		read       func(path string) (any, error)
	}{
		{"# é\n---\nmemory: no\ndata_dir:\u00a0\"/é\" # c\n", "/é", func(path string) (any, error) {
			value, said := valueSeen("data-dir", "--config", path)
			return value + said, nil
		}},
		{"+ /dev/nbd0 a\nwrong\n\"+\"\t\"/dev/nbd1\"\t\"b\"\t\"ro\"\t\t\n", "+\t/dev/nbd0\ta\tdefaults\nwrong\n+\t/dev/nbd1\tb\tro", func(path string) (any, error) {
			table, err := curvetab.Read(path)
			return strings.TrimSpace(fmt.Sprint(table)), err
		}},
		{"export CURVE_TOKEN=curve1.abc\n", "curve1.abc", func(path string) (any, error) { return pki.Config{Token: path}.ReadToken() }},
		{"secretsecret12\n", "secretsecret12", func(path string) (any, error) { return readSecret(ctx, path) }},
		{"sésame\n", "sésame", func(path string) (any, error) { return curvebs.ReadPassword(path) }},
		{"mds.listen.addr=a:1\nother=2\n", "[a:1]", func(path string) (any, error) { return curvebs.ReadConf(path) }},
	} {
		for name, form := range saved.Forms(c.text) {
			if got, err := c.read(configFile(t, form)); err != nil || fmt.Sprintf("%s", got) != c.want {
				t.Errorf("%q as %s: %q, %v", c.text, name, got, err)
			}
		}
	}
}

// Taken as it is, such a file would replace a working secret by one that no initiator has.
func TestSecretInAnotherEncodingIsRefused(t *testing.T) {
	ctx := cli.NewContext(newApp(io.Discard, io.Discard), nil, nil)
	for _, e := range []encoding.Encoding{
		unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM), unicode.UTF16(unicode.BigEndian, unicode.IgnoreBOM),
		utf32.UTF32(utf32.LittleEndian, utf32.UseBOM), utf32.UTF32(utf32.BigEndian, utf32.UseBOM),
	} {
		for _, end := range []string{"", "\n", "\r\n"} {
			text, _ := e.NewEncoder().String("secretsecret12" + end)
			if got, err := readSecret(ctx, configFile(t, text)); err == nil || !strings.Contains(err.Error(), "save it as UTF-8") {
				t.Errorf("%v, ending with %q: %q, %v", e, end, got, err)
			}
		}
	}
	const binary = "\x81\x00random\x00\xfebytes"
	if got, err := readSecret(ctx, configFile(t, binary)); err != nil || string(got) != binary {
		t.Errorf("a binary secret: %q, %v", got, err)
	}
}
