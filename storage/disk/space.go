package disk

import (
	"cmp"
	"fmt"
	"math"
	"sync"
	"sync/atomic"

	"github.com/docker/go-units"
	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
)

// Space is the space of a file system, in bytes. Free is what users other than root can use. Total
// is 0 if the file system does not report it.
type Space struct{ Free, Total int64 }

// SpaceOf returns the space of the file system that holds path.
func SpaceOf(path string) (Space, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(path, &st); err != nil {
		return Space{}, fmt.Errorf("%w: statfs %s: %w", backend.ErrIO, path, err)
	}
	return spaceIn(&st), nil
}

// spaceIn converts the counts of statfs, whose unit is Frsize. Bsize is only the best size of a transfer: 1 MiB
// on virtiofs.
func spaceIn(st *unix.Statfs_t) Space {
	unit := int64(cmp.Or(st.Frsize, st.Bsize))
	return Space{Free: int64(st.Bavail) * unit, Total: int64(st.Blocks) * unit}
}

// ReserveShare is the share of a disk that is reserved for metadata: one fiftieth, 2 %.
const ReserveShare = 50

// ReserveHysteresis keeps a disk from alternating between full and not full. After a refused write, the disk counts as
// full until the reserve, that write, and another 1/ReserveHysteresis of the reserve are free.
const ReserveHysteresis = 4

const (
	// maxReserve is enough for metadata on a disk of any size.
	maxReserve = 256 << 20
	// maxCredit is the most that is allowed between two checks of the disk, as other programs may
	// fill it too.
	maxCredit = 64 << 20
)

// Reserve reserves the last of a disk's space for metadata. So on a full disk, volumes can still be
// opened and removed. Call Allow before data takes new space.
type Reserve struct {
	space func() (Space, error)
	// credit is how many bytes are allowed before the next check of the disk.
	credit atomic.Int64

	mu sync.Mutex // guards all below
	// refused is the largest request that was refused since the disk was last not full.
	refused int64
}

// NewReserve returns the Reserve of a disk with that space.
func NewReserve(space func() (Space, error)) *Reserve { return &Reserve{space: space} }

// Allow says whether data may take n more bytes of the disk.
func (r *Reserve) Allow(n int64) bool { return r.credit.Add(-n) >= 0 || r.checkDisk(n) }

func (r *Reserve) checkDisk(n int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	space, err := r.space()
	if err != nil || space.Total == 0 {
		return true // if the disk is full, the write itself fails
	}
	left := space.Free - reserved(space)
	if left < n {
		r.credit.Store(0)
		r.refused = max(r.refused, n)
		return false
	}
	r.credit.Store(min((left-n)/2, maxCredit)) // half, as other programs may use the same space
	return true
}

// Room returns how many more bytes data may take. It has no limit if the disk does not say.
func (r *Reserve) Room() int64 {
	space, err := r.space()
	if err != nil || space.Total == 0 {
		return math.MaxInt64
	}
	return max(space.Free-reserved(space), 0)
}

func reserved(s Space) int64 { return min(s.Total/ReserveShare, maxReserve) }

// Full checks the disk. If it is full, what is a description of that, and otherwise "". reserve is the size of the
// reserve in bytes.
func (r *Reserve) Full() (what string, reserve int64, err error) {
	space, err := r.space()
	if err != nil || space.Total == 0 {
		return "", 0, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	reserve = reserved(space)
	needed := r.refused
	if needed > 0 {
		needed += reserve / ReserveHysteresis
	}
	if space.Free-reserve > needed {
		r.refused = 0
		return "", reserve, nil
	}
	return FullText(space.Free, reserve), reserve, nil
}

// FullText describes a full disk.
func FullText(free, reserve int64) string {
	return fmt.Sprintf("disk full: %s free, %s are reserved", units.BytesSize(float64(free)), units.BytesSize(float64(reserve)))
}
