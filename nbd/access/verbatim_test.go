package access

import (
	"context"
	"log/slog"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

// anyName has a volume of every name.
type anyName struct{ backend.Meta }

func (anyName) Volume(_ context.Context, name string) (backend.VolumeInfo, error) {
	return backend.VolumeInfo{Name: name, ID: backend.VolumeID(len(name))}, nil
}

func TestVerbatimRulesTellNamesWithAnAtSignApart(t *testing.T) {
	meta := anyName{openMeta(t)}
	r := NewVerbatim(meta, namesIn(meta), slog.New(slog.DiscardHandler))
	defer r.Close()
	for _, volume := range []string{"a", "b c@d\x1b"} {
		must(t, r.Allow(t.Context(), Rule{Client: "vm", Volume: volume}))
	}
	r.refresh(t.Context())
	for volume, want := range map[string]bool{"a": true, "a@b": false, "b c@d\x1b": true, "b c": false} {
		if read, _ := r.May("vm", volume, 0); read != want {
			t.Errorf("may read %q: %t", volume, read)
		}
	}
	must(t, r.Disallow(t.Context(), "vm", "b c@d\x1b"))
	if r.Allow(t.Context(), Rule{Client: "v\tm", Volume: "a"}) == nil {
		t.Error("a client may have a tab in its name")
	}
}
