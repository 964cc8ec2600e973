package remote

import (
	"testing"

	"github.com/opencurve/curve-nbd/internal/each"
)

func FuzzDecodeRuns(f *testing.F) {
	f.Add([]byte{8, 0, 0xfd, 5})
	f.Add([]byte{3, 0, 5})
	f.Fuzz(func(t *testing.T, data []byte) {
		all := decodeRuns(each.Map(data, func(b byte) int64 { return int64(int8(b)) << 56 }), 8<<56, 3)
		for i, extents := range all {
			covered := int64(0)
			for _, e := range extents {
				covered += e.Length
			}
			if i >= 3 || extents != nil && covered != 8<<56 {
				t.Fatalf("chunk %d has %v", i, extents)
			}
		}
	})
}
