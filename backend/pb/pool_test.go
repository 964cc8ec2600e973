package pb

import "testing"

func TestPoolGivesWhatIsAskedFor(t *testing.T) {
	for _, n := range []int{0, 1, 2048, 2048 + headRoom, 2049 + headRoom, 4096, 4096 + OpSize, 4096 + headRoom + 1, 64<<10 + OpSize, 4<<20 + headRoom, 4<<20 + headRoom + 1, MaxFrame} {
		for range 3 {
			b := Pool.Get(n)
			if len(*b) != n {
				t.Fatalf("asked for %d, got %d", n, len(*b))
			}
			if waste := cap(*b) - n; n > 2<<10+headRoom && n <= 4<<20+headRoom && waste > n {
				t.Errorf("%d bytes take %d", n, cap(*b))
			}
			*b = (*b)[:n/2] // what was cut comes back whole
			Pool.Put(b)
		}
	}
	odd := make([]byte, 3000)
	Pool.Put(&odd)
	if b := Pool.Get(4096 + 3); len(*b) != 4096+3 {
		t.Error("a foreign buffer got into the pool")
	}
}
