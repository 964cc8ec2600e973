package registry

import (
	"errors"
	"testing"

	"github.com/opencurve/curve-nbd/storage/storekey"
)

func TestATargetWithoutItsStoreKeyKeepsItsSealedSecrets(t *testing.T) {
	for _, name := range []string{"iqn.2026-11.io.curve:a", "nqn.2026-11.io.curve:a"} {
		stored := `{"format":1,"name":"` + name + `","units":[],"access":[],"users":[{"name":"u","secret":"curve-sealed1:AAAA"}],"created_at":1}`
		target, err := decodeTarget(targetKey(name), []byte(stored))
		if err != nil {
			t.Fatal(err)
		}
		again, err := target.encode()
		if missing := target.Users[0].Missing(); !errors.Is(missing, storekey.ErrMissing) || string(again) != stored {
			t.Errorf("its user has the error %v, and it is stored as %s (%v)", missing, again, err)
		}
	}
}
