package cmdline

import (
	"errors"
	"testing"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
)

func FuzzParseConfig(f *testing.F) {
	f.Add([]byte("data_dir: x\nnbd_listen: [a, b]\n"))
	f.Add([]byte("a: &a [*a]\n"))
	f.Add([]byte("? {}\n: -\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		if len(text) > 4096 {
			return // readConfig bounds the size; a slow parse of large input finds nothing new
		}
		if _, err := parseConfig("file", text); err != nil && !errors.Is(err, usage.Err) {
			t.Fatalf("%q: %v is not a usage error", text, err)
		}
	})
}
