package disk

import (
	"github.com/opencurve/curve-nbd/internal/hugepage"
)

const hugePageBytes = 2 << 20

// HugePage returns 2 MiB for direct IO, which are never freed. They are one huge page if the kernel has one: then
// it pins one page for a write instead of hundreds, and the disk gets one segment.
func HugePage() []byte {
	if b := hugepage.Map(hugePageBytes); b != nil {
		return b
	}
	return AlignedBuffer(hugePageBytes)[:hugePageBytes]
}
