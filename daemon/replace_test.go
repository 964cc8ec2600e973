package daemon

import (
	"slices"
	"testing"
)

func TestASuccessorNamesTheListenersThatItLacks(t *testing.T) {
	running := []string{"control unix:/run/c.sock", "nbd tcp:127.0.0.1:10809", "nbd unix:/run/nbd.sock", "iscsi tcp:0.0.0.0:3260", "http 127.0.0.1:9480",
		"forward tcp:127.0.0.1:6690"}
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

func TestListenersOfOneGatewayCollide(t *testing.T) {
	for pair, want := range map[[2]string]bool{
		{"tcp:127.0.0.1:10809", "tcp:127.0.0.1:10809"}:     true,
		{"tcp:127.0.0.1:3260", "tcp:0.0.0.0:3260"}:         true,
		{"unix:/run/c.sock?mode=0660", "unix:/run/c.sock"}: true,
		{"tcp:127.0.0.1:3260", "tcp:127.0.0.2:3260"}:       false,
		{"tcp:127.0.0.1:0", "tcp:127.0.0.1:0"}:             false,
		{"unix:/run/nbd.sock", "unix:/run/c.sock"}:         false,
	} {
		if got := collide(pair[0], pair[1]); got != want {
			t.Errorf("%q: %t, want %t", pair, got, want)
		}
	}
}
