package backend

import "testing"

func TestLocate(t *testing.T) {
	g := DefaultGeometry()
	if off, run := g.Locate(2, 3, 4096); off != 2<<30+48<<20+4096 || run != 16<<20-4096 {
		t.Errorf("plain: %d bytes at %d", run, off)
	}
	g.StripeCount, g.StripeUnit = 4, 1<<20
	if off, run := g.Locate(0, 5, 2<<20+4096); off != (64+2*4+1)<<20+4096 || run != 1<<20-4096 {
		t.Errorf("striped: %d bytes at %d", run, off)
	}
}
