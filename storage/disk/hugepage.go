package disk

import (
	"github.com/opencurve/curve-nbd/internal/hugepage"
)

const hugePageBytes = 2 << 20

// HugePage returns a buffer of 2 MiB for direct IO, which is never freed. It is a huge page if the kernel has one. A
// write then pins one page instead of hundreds, and reaches the disk as one segment.
func HugePage() []byte {
	if b := hugepage.Map(hugePageBytes); b != nil {
		return b
	}
	return AlignedBuffer(hugePageBytes)[:hugePageBytes]
}
