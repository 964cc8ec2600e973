package attach

import (
	"sync/atomic"

	"github.com/opencurve/curve-nbd/internal/planted"
)

// Bug is a fault that the model test of attachments can plant, to check that it detects the fault. Without the build
// tag planted, no Bug is ever in effect.
type Bug int32

const (
	// NoBug plants nothing.
	NoBug Bug = iota
	// TrustOnCurveBS lets every client that returns to a CurveBS volume write, without checking its stamp.
	TrustOnCurveBS
	// FenceUnwritten fences a client that has not written when its gateway loses the volume.
	FenceUnwritten
	// OverlookStandby lets a volume be removed or rolled back under a client in standby.
	OverlookStandby
	// TrustLateWrites executes a write although its host may have abandoned the path that it came on.
	TrustLateWrites
)

var present atomic.Int32

// Planted reports whether a test has planted the bug.
func (b Bug) Planted() bool { return planted.On && Bug(present.Load()) == b }
