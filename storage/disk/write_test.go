package disk

import "testing"

func TestCallsOfOneWriteNeverMeetInsideASector(t *testing.T) {
	for _, begin := range []int64{0, 1, 511, 512, 4095, 4097, writeUnit - 1, 1<<20 + 100} {
		for _, length := range []int{1, writeUnit, writeUnit + 1, 3*writeUnit - 7, 1 << 20} {
			for off, left := begin, length; left > 0; {
				n := firstWrite(off, left)
				off, left = off+int64(n), left-n
				if n <= 0 || n > writeUnit || left < 0 || left > 0 && off%512 != 0 {
					t.Fatalf("%d bytes at %d: a call of %d bytes ends at %d", length, begin, n, off)
				}
			}
		}
	}
}
