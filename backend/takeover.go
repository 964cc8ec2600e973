package backend

import "context"

type formerEpochKey struct{}

// WithFormerEpoch makes Meta.OpenVolume under the returned context fail with ErrBusy unless the volume's last open has
// the given epoch. The MDS checks that in the transaction of the open. One of 0.5.0 or of CurveBS ignores it.
func WithFormerEpoch(ctx context.Context, epoch Epoch) context.Context {
	return context.WithValue(ctx, formerEpochKey{}, epoch)
}

// FormerEpoch returns the epoch of WithFormerEpoch, or 0.
func FormerEpoch(ctx context.Context) Epoch {
	epoch, _ := ctx.Value(formerEpochKey{}).(Epoch)
	return epoch
}
