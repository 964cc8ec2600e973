package topology

import "testing"

func TestUsableSpaceIsWhatOtherMachinesCanMatch(t *testing.T) {
	for machines, want := range map[string]int64{"abc": 900, "abcd": 1200, "abccc": 900, "aabbcc": 1800, "aaaa": 1200, "abcddd": 1350} {
		f := factsOnMachines(machines)
		for i := range f.servers {
			f.servers[i].UsedBytes, f.servers[i].FreeBytes, f.servers[i].ReserveBytes = 300, 700, 100
		}
		s, n := f.status(), int64(len(machines))
		if got := s.Capacity(); got != (Capacity{RawBytes: 1000 * n, UsableBytes: want, UsedBytes: 100 * n, Replicas: 3}) {
			t.Errorf("disks on the machines %s: %+v, want %d usable", machines, got, want)
		}
	}
}
