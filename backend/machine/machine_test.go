package machine

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

func TestNames(t *testing.T) {
	for _, c := range []struct {
		name    string
		servers []string // "identity address"
		want    []string
	}{
		{"older releases", []string{" a:1", " a:2", " b:1"}, []string{"a", "a", "b"}},
		{"a machine with two addresses", []string{"n1#x a:1", "n1#x b:1", "n2#y c:1"}, []string{"n1", "n1", "n2"}},
		{"containers behind one address", []string{"c1#x a:1", "c2#x a:2"}, []string{"c1", "c1"}},
		{"mixed releases", []string{" a:1", "n1#x b:1", "n1#x a:2"}, []string{"n1", "n1", "n1"}},
		{"clones with one host name", []string{"debian#x a:1", "debian#y b:1"}, []string{"debian (a)", "debian (b)"}},
		{"virtual machines on a named host", []string{"hv1 a:1", "hv1 b:1"}, []string{"hv1", "hv1"}},
		{"nothing is known", []string{" ", " "}, []string{"cs1", "cs2"}},
	} {
		var servers []backend.ServerInfo
		for i, text := range c.servers {
			identity, address, _ := strings.Cut(text, " ")
			servers = append(servers, backend.ServerInfo{ID: backend.ServerID(i + 1), Machine: identity, Address: address})
		}
		if got := Names(servers); !slices.Equal(got, c.want) {
			t.Errorf("%s: %q, want %q", c.name, got, c.want)
		}
		for i := range servers {
			servers[i].Machine = c.want[i]
		}
		if got := Names(servers); !slices.Equal(got, c.want) {
			t.Errorf("%s, grouped again: %q, want %q", c.name, got, c.want)
		}
	}
}

func TestCheck(t *testing.T) {
	if local := Local(); local == "" || Check(local) != nil {
		t.Errorf("this machine is %q", local)
	}
	for _, bad := range []string{"a\n", "\xff", strings.Repeat("a", maxSize+1)} {
		if err := Check(bad); !errors.Is(err, backend.ErrInvalid) {
			t.Errorf("%q: %v", bad, err)
		}
	}
}
