//go:build !race

package places_test

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/places"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

// The test runs in real time: the store waits for a descriptor while it holds the sync.RWMutex of a chunk, and a
// second goroutine that waits for that lock would stop virtual time.
func TestPlacesAreOpenedWhenDescriptorsAreShort(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	fsys, rnd := crashfs.New(crashfs.Options{}), rand.New(rand.NewPCG(1, 1))
	r, err := openReplica(fsys, chunks)
	must(err)
	write := func(chunk backend.ChunkID, length int64) []byte {
		entry := entryOf(backend.OpWrite, chunk, 0, length, rnd)
		index, err := r.append(1, entry)
		must(err)
		must(r.apply(index))
		return bytes.Clone(entry[entryHead:])
	}
	want := write(1, chunkBytes)
	must(errors.Join(r.snapshot(0), r.close()))

	var opens atomic.Int32
	fsys.OnCall(func(c crashfs.Call) error {
		if c.Op == crashfs.OpOpen && strings.HasSuffix(c.Path, ".places") && opens.Add(1) < 4 {
			return unix.EMFILE
		}
		return nil
	})
	r, err = openReplica(fsys, chunks)
	must(err)
	defer r.close()
	write(2, 4096) // a second open chunk, so that the store looks for one to close
	copy(want, write(1, 4096))
	read := &backend.Op{Kind: backend.OpRead, Chunk: ref(1), Len: chunkBytes, Data: make([]byte, chunkBytes)}
	must(r.do(read, places.Extent{}))
	if same := bytes.Equal(read.Data, want); !same || opens.Load() != 4 {
		t.Errorf("after %d opens, the data is as written: %v", opens.Load(), same)
	}
}
