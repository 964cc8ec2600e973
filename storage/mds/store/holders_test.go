package store

import (
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

func TestCopyHoldersAreInManyZones(t *testing.T) {
	for _, c := range []struct {
		name  string
		zones string // of chunkservers 1, 2, ...; small letters retire, and z is forgotten
		want  []backend.ServerID
	}{
		{"none", "", nil},
		{"few", "AAB", []backend.ServerID{1, 3, 2}},
		{"many", "AAAAABBCD", []backend.ServerID{1, 6, 8, 9, 2}},
		{"retiring", "aAbC", []backend.ServerID{2, 4}},
		{"forgotten", "zA", []backend.ServerID{2}},
		{"more zones than copies", "ABCDEFG", []backend.ServerID{1, 2, 3, 4, 5}},
	} {
		var servers []Server
		for i, zone := range c.zones {
			servers = append(servers, Server{ID: backend.ServerID(i + 1), Zone: string(zone), Retiring: zone >= 'a' && zone != 'z', Forgotten: zone == 'z'})
		}
		if got := CopyHolders(servers); !slices.Equal(got, c.want) {
			t.Errorf("%s: %v, want %v", c.name, got, c.want)
		}
	}
}

func TestCopyHoldersAreOnManyMachines(t *testing.T) {
	var servers []Server
	for i, host := range "aaaaaabbcc" {
		servers = append(servers, Server{ID: backend.ServerID(i + 1), Zone: "rack", Address: string(host) + ":1"})
	}
	if got, want := CopyHolders(servers), []backend.ServerID{1, 7, 9, 2, 3}; !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
}
