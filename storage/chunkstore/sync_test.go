package chunkstore

import (
	"testing"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/storage/disk"
)

// fullFile runs a function during each write, and then fails the write.
type fullFile struct {
	disk.File
	meanwhile func()
}

func (f fullFile) WriteAt([]byte, int64) (int, error) {
	f.meanwhile()
	return 0, unix.ENOSPC
}

// A block may become suspect while a flush writes the table. The next flush must then sync the list of suspects before
// the table, even if this one fails.
func TestFailedTableWriteKeepsTheOrderOfTheNextFlush(t *testing.T) {
	c := &chunk{lay: layoutOf(1 << 20)}
	c.file = fullFile{meanwhile: func() { c.newBlocks = true }}
	flush := chunkFlush{c: c, pages: 1, buf: new(tableBuf)}
	if err := flush.writeTablePages(); err == nil || !c.newBlocks {
		t.Errorf("error %v; the next flush syncs first: %v", err, c.newBlocks)
	}
}
