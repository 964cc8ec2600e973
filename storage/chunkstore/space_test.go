package chunkstore_test

import (
	"sync/atomic"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

func TestOnlyBlocksWithSpaceAreWrittenWithinTheReserve(t *testing.T) {
	var free atomic.Int64
	free.Store(1 << 30)
	opts := smallOptions()
	opts.Reserve = disk.NewReserve(func() (disk.Space, error) { return disk.Space{Free: free.Load(), Total: 1 << 30}, nil })
	r := &rig{T: t, fs: crashfs.New(crashfs.Options{})}
	var err error
	r.store, err = chunkstore.Open(r.fs, storeDir, opts)
	must(t, err)
	defer r.store.Close()

	r.write(0, content(1, 2*block))
	r.setVersions(chunkstore.Versions{Head: 2, Snapshots: []uint32{1}})
	must(t, r.do(backend.OpTrim, 0, make([]byte, block), 0))
	r.write(block, make([]byte, block))
	free.Store(1 << 20)
	opts.Reserve.Allow(1 << 30) // This uses up what was allowed in advance.

	r.wantError("write to a trimmed block", r.do(backend.OpWrite, 0, content(2, block), 0), backend.ErrNoSpace)
	r.write(block, content(2, block))
}
