package attach

import (
	"sync/atomic"

	"github.com/opencurve/curve-nbd/internal/planted"
)

// Bug is a mended fault that the model test of attachments puts back, to see that it finds it. Without the build tag
// planted, none is ever in effect.
type Bug int32

const (
	// NoBug is the product as it is.
	NoBug Bug = iota
	// TrustOnCurveBS lets every client write that returns to a volume of CurveBS.
	TrustOnCurveBS
	// FenceUnwritten fences a client that has not written when its gateway loses the volume.
	FenceUnwritten
	// OverlookStandby lets a volume be removed or rolled back under a client in standby.
	OverlookStandby
	// TrustLateWrites executes a write although its host may have given its path up.
	TrustLateWrites
)

var present atomic.Int32

// Planted reports whether a test has put the bug back.
func (b Bug) Planted() bool { return planted.On && Bug(present.Load()) == b }
