package mirror

import (
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

// BenchmarkRoundOfASparseVolume sends one block of a volume of 10 TiB that has a block in each of its segments.
func BenchmarkRoundOfASparseVolume(b *testing.B) {
	const size = 10 << 40
	ctx, from, to := b.Context(), newSite(b), newSite(b)
	from.other = to
	from.ok(from.Gateway.CreateVolume(ctx, backend.VolumeSpec{Name: "v", Size: size}))
	h, err := from.Gateway.Open(ctx, "v")
	from.ok(nil, err)
	defer h.Release()
	for off := int64(0); off < size; off += 1 << 30 {
		from.ok(nil, h.Write(ctx, []byte("data"), off))
	}
	from.ok(from.Set(ctx, toOther))
	from.ok(from.Sync(ctx, "v"))
	for b.Loop() {
		from.ok(nil, h.Write(ctx, []byte("more"), 0))
		from.ok(from.Sync(ctx, "v"))
	}
}
