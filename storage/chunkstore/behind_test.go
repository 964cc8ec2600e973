package chunkstore_test

import (
	"errors"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

// startedFS notes what StartSync and WriteOut are asked for.
type startedFS struct {
	*crashfs.FS
	started, writtenOut, pieces atomic.Int64
	// broken is the error of WriteOut.
	broken error
}

type startedFile struct {
	disk.File
	fs *startedFS
}

func (s *startedFS) Create(path string) (disk.File, error) {
	f, err := s.FS.Create(path)
	return &startedFile{f, s}, err
}

func (f *startedFile) StartSync(_, length int64) { f.fs.started.Add(length) }

func (f *startedFile) WriteOut(_, length int64) error {
	f.fs.writtenOut.Add(length)
	f.fs.pieces.Add(1)
	return f.fs.broken
}

func TestFlushGivesTheDiskSmallWritesPieceByPiece(t *testing.T) {
	const size = 16 << 20
	for _, tc := range []struct {
		name           string
		behind         bool
		writes, pieces int64
		broken, want   error
	}{
		{name: "all blocks", behind: true, writes: size / block, pieces: 16},
		{name: "a quarter", behind: true, writes: size / block / 4, pieces: 4},
		{name: "one piece", behind: true, writes: 100, pieces: 1},
		{name: "too few", behind: true, writes: 3},
		{name: "a client waits for the flush", writes: size / block},
		{name: "the disk fails, and says so only once", behind: true, writes: 100, broken: syscall.EIO, want: backend.ErrIO},
	} {
		t.Run(tc.name, func(t *testing.T) {
			fs := &startedFS{FS: crashfs.New(crashfs.Options{}), broken: tc.broken}
			s, err := chunkstore.Open(fs, storeDir, chunkstore.Options{Logger: quiet, WriteBehind: tc.behind})
			must(t, err)
			defer s.Close()
			for i := range tc.writes {
				write := &backend.Op{Kind: backend.OpWrite, Volume: 1, Chunk: backend.ChunkRef{ID: 1, Size: size}, Off: i * block, Len: block, Data: content(1, block)}
				must(t, testkit.SubmitAndWait(s, write))
			}
			for range 2 {
				if err := testkit.SubmitAndWait(s, &backend.Op{Kind: backend.OpFlush, Volume: 1}); !errors.Is(err, tc.want) {
					t.Fatalf("flush: %v, want %v", err, tc.want)
				}
				fs.broken = nil
			}
			if pieces, bytes := fs.pieces.Load(), fs.writtenOut.Load(); tc.want == nil && (pieces != tc.pieces || pieces > 0 && bytes != size) {
				t.Errorf("%d pieces with %d bytes, want %d that cover the chunk", pieces, bytes, tc.pieces)
			}
		})
	}
}

func TestLargeWritesGoToTheDiskAtOnce(t *testing.T) {
	fs := &startedFS{FS: crashfs.New(crashfs.Options{})}
	s, err := chunkstore.Open(fs, storeDir, chunkstore.Options{Logger: quiet, WriteBehind: true})
	must(t, err)
	for _, blocks := range []int64{1, 16} {
		write := &backend.Op{Kind: backend.OpWrite, Volume: 1, Chunk: testChunk, Len: blocks * block, Data: content(1, int(blocks*block))}
		must(t, testkit.SubmitAndWait(s, write))
	}
	must(t, s.Close())
	if n := fs.started.Load(); n != 16*block {
		t.Errorf("StartSync for %d bytes, expected the %d of the large write", n, 16*block)
	}
}
