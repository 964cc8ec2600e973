package cmdline

import (
	"errors"
	"testing"

	"github.com/opencurve/curve-nbd/internal/text/configfile"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

func FuzzParseConfig(f *testing.F) {
	f.Add([]byte("data_dir: x\nnbd_listen: [a, b]\n"))
	f.Add([]byte("a: &a [*a]\n"))
	f.Add([]byte("? {}\n: -\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		if _, err := configfile.Parse("file", string(text)); err != nil && !errors.Is(err, plain.ErrUsage) {
			t.Fatalf("%q: %v is not a usage error", text, err)
		}
	})
}
