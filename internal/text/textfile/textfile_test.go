package textfile

import (
	"errors"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/saved"
)

func TestValueSurvivesEveryEditor(t *testing.T) {
	for _, text := range []string{"00ff\n", " 00 ff \n", "00\nff\n", "# clé\n00ff # old\n", "export KEY='00ff'\n", "token: \"00ff\"\n", "KEY=“00ff”\n", "\u00a000ff\u200b\n", "00ff;;\n"} {
		for name, form := range saved.Forms(text) {
			if got, err := ReadFrom(strings.NewReader(form), "file", 1000); err != nil || Value(got) != "00ff" {
				t.Errorf("%q as %s: %q, %v", text, name, Value(got), err)
			}
		}
	}
}

func TestWhatIsNoTextIsNamed(t *testing.T) {
	for text, cause := range map[string]string{`{\rtf1 x}`: "RTF", "PK\x03\x04": "office", "t\x00w\x00o\x00": "without a byte order mark", "\xff\xfe\x00\x00a\x00\x00\x00": "UTF-32", strings.Repeat("x", 21): "larger than 20"} {
		if _, err := ReadFrom(strings.NewReader(text), "file", 20); !errors.Is(err, backend.ErrInvalid) || !strings.Contains(err.Error(), cause) {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestOnlyOddPasswordsAreDoubted(t *testing.T) {
	for password, odd := range map[string]bool{"c2VzYW1lMQ==": false, "open sesame#1": false, "sesame ": true, `"sesame"`: true, "export P=x": true, "sesame # mine": true} {
		if doubt := Doubt(password); (doubt != "") != odd {
			t.Errorf("%q: %q", password, doubt)
		}
	}
}

func FuzzReadFrom(f *testing.F) {
	for _, form := range saved.Forms("a\né\n") {
		f.Add(form)
	}
	f.Fuzz(func(t *testing.T, data string) {
		text, _ := ReadFrom(strings.NewReader(data), "file", 1000)
		if strings.ContainsAny(text, "\r\x00") || strings.HasPrefix(text, "\ufeff") || strings.ContainsAny(Value(text), " \n") {
			t.Errorf("%q gives %q", data, text)
		}
	})
}
