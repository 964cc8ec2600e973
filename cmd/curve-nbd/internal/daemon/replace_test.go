package daemon

import (
	"slices"
	"testing"
)

func TestASuccessorNamesTheListenersThatItLacks(t *testing.T) {
	running := []string{"control unix:/run/c.sock", "nbd tcp:127.0.0.1:10809", "nbd unix:/run/nbd.sock", "iscsi tcp:0.0.0.0:3260", "http 127.0.0.1:9480"}
	for _, c := range []struct {
		name      string
		addresses []string
		want      []string
	}{
		{"the same", []string{"tcp:127.0.0.1:10809", "unix:/run/nbd.sock", "tcp:0.0.0.0:3260", "tcp:127.0.0.1:9480"}, nil},
		{"another mode", []string{"tcp:127.0.0.1:10809", "unix:/run/nbd.sock?mode=0660", "tcp:0.0.0.0:3260", "tcp:127.0.0.1:9480"}, nil},
		{"another host", []string{"tcp:[::]:10809", "unix:/run/nbd.sock", "tcp:[::]:3260", "tcp::9480"}, nil},
		{"only the socket", []string{"unix:/run/nbd.sock"}, []string{"nbd tcp:127.0.0.1:10809", "iscsi tcp:0.0.0.0:3260", "http 127.0.0.1:9480"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got := unserved(running, c.addresses); !slices.Equal(got, c.want) {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}
