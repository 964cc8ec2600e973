package volume

import "context"

// Long work has up to bulkDepth copies of bulkPiece bytes under way, and lists bulkPage extents at a time.
const (
	bulkDepth = 32
	bulkPiece = 256 << 10
	bulkPage  = 16 << 10
)

// Progress receives how many bytes of long work are done. Calls do not overlap. It must not block.
type Progress func(done, total int64)

// Opens runs a step of long work on the volume's current open, and repeats the step if that open ends meanwhile.
// Clients that come and go therefore cost the work only the steps in flight.
type Opens func(ctx context.Context, step func(*Volume) error) error

// only is the Opens of work that ends with this open.
func (v *Volume) only(_ context.Context, step func(*Volume) error) error { return step(v) }
