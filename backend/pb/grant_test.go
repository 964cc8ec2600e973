package pb

import (
	"bytes"
	"crypto/ed25519"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

// Nothing passes but the grant as it was signed, from the holder that it was signed for.
func FuzzGrant(f *testing.F) {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	verify := func(message, signature []byte) bool {
		return ed25519.Verify(key.Public().(ed25519.PublicKey), message, signature)
	}
	want := Grant{Right: RightWrite, Volume: 7, Epoch: 8, Session: 9}
	signed := want.Sign(backend.Peer{Role: "gateway", Name: "a"}, func(message []byte) []byte { return ed25519.Sign(key, message) })
	f.Add(signed, "a")
	f.Add(signed, "b")
	f.Add(signed[:grantHead], "a")
	for _, at := range []int{0, 1, 2, 8, 16, 24, 32} {
		altered := bytes.Clone(signed)
		altered[at]++
		f.Add(altered, "a")
	}
	f.Fuzz(func(t *testing.T, b []byte, name string) {
		got, err := ReadGrant(b, backend.Peer{Role: "gateway", Name: name}, verify)
		if good := bytes.Equal(b, signed) && name == "a"; good != (err == nil) || good && got != want {
			t.Errorf("% x of %q: %+v, %v", b, name, got, err)
		}
	})
}
