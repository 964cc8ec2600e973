package access

import (
	"log/slog"
	"testing"
)

func TestVerbatimRulesTellNamesWithAnAtSignApart(t *testing.T) {
	r := NewVerbatim(openMeta(t), slog.New(slog.DiscardHandler))
	defer r.Close()
	for _, volume := range []string{"a", "b c@d\x1b"} {
		must(t, r.Allow(t.Context(), Rule{Client: "vm", Volume: volume}))
	}
	r.LookAgain(t.Context())
	for volume, want := range map[string]bool{"a": true, "a@b": false, "b c@d\x1b": true, "b c": false} {
		if read, _ := r.May("vm", volume); read != want {
			t.Errorf("may read %q: %t", volume, read)
		}
	}
	must(t, r.Disallow(t.Context(), "vm", "b c@d\x1b"))
	if r.Allow(t.Context(), Rule{Client: "v\tm", Volume: "a"}) == nil {
		t.Error("a client may have a tab in its name")
	}
}
