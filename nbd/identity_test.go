package nbd_test

import (
	"testing"

	"github.com/opencurve/curve-nbd/nbd/client"
)

func TestIdentityTellsVolumesOfTheSameNameApart(t *testing.T) {
	identity := func(tg *target, ask bool) string {
		conn, err := client.Open(within(t), tg.Target, client.Options{Identify: ask})
		must(t, err)
		defer conn.Close()
		return conn.Export().Identity
	}
	one, other := serve(t, setup{}), serve(t, setup{leaky: true})
	if first, again, second := identity(one, true), identity(one, true), identity(other, true); first != again || first == second {
		t.Errorf("one volume is %q and %q, the other %q", first, again, second)
	}
	if unasked := identity(one, false); unasked != "" {
		t.Errorf("a client that has not asked gets %q", unasked)
	}
}
