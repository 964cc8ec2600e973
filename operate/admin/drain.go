package admin

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// drainTimeout is how long a drain may move no unit before its obstacles are reported. The gateway has tried each several times by then.
const drainTimeout = 10 * time.Second

// AwaitDrain returns when a gateway that is being drained owns no unit, or ErrBusy with what keeps some there.
func AwaitDrain(ctx context.Context, gw *control.Client, request *controlpb.DrainRequest) error {
	fewest, progress := math.MaxInt, time.Now()
	for range waits.NowAndTicks(ctx, backend.MultipathHeartbeat) {
		left, err := gw.Paths().ListRemaining(ctx, request)
		switch n := len(left.GetUnits()); {
		case err != nil || n == 0:
			return err
		case n < fewest:
			fewest, progress = n, time.Now()
		case time.Since(progress) > drainTimeout:
			u := left.Units[0]
			return fmt.Errorf("%w: the gateway still owns %d of its units, and keeps trying until `gateway drain --undo`; volume %q: %s",
				backend.ErrBusy, n, u.Volume, cmp.Or(string(u.Why), "it waits for its storage: see `curve-nbd health`"))
		}
	}
	return ctx.Err()
}
