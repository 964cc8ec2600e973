package admin

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

func TestOnlyVolumesThatAreClearlyNamedAreGivenUp(t *testing.T) {
	accepted := backend.Restore{Held: []backend.KeptData{{Volume: 5, Name: "old"}}}
	current := backend.Restore{At: time.Unix(1, 0), Held: accepted.Held, Kept: []backend.KeptData{{Volume: 1, Name: "db"}, {Volume: 2, Name: "db"}, {Volume: 3, Name: "vm"}, {Volume: 4}}}
	for name, c := range map[string]struct {
		of    backend.Restore
		names []string
		want  []backend.VolumeID
		err   error
	}{
		"by name and by id":      {current, []string{"vm", "4", "1"}, []backend.VolumeID{3, 4, 1}, nil},
		"a name of two":          {current, []string{"db"}, nil, backend.ErrInvalid},
		"a held one, too early":  {current, []string{"old"}, nil, backend.ErrNotFound},
		"a held one":             {accepted, []string{"old"}, []backend.VolumeID{5}, nil},
		"an empty name":          {current, []string{""}, nil, backend.ErrNotFound},
		"one that is not listed": {current, []string{"vm", "typo"}, nil, backend.ErrNotFound},
	} {
		if got, err := VolumesToGiveUp(c.of, c.names); !errors.Is(err, c.err) || !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v, %v, want %v, %v", name, got, err, c.want, c.err)
		}
	}
}
