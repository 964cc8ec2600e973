package raftlog

import (
	"errors"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// markFile is the open file with the marks.
type markFile struct{ file disk.File }

// openMarks opens the mark file, or makes it, and returns the newest valid mark in it. If there is
// none, the mark is zero.
func openMarks(fsys disk.FS, dir string) (markFile, mark, error) {
	path := dir + "/" + markName
	f, err := disk.OpenStored(fsys, path)
	if disk.NotExist(err) {
		f, err = fsys.Create(path)
		if err == nil {
			if err = errors.Join(zeroFill(f, 2*markSlot), fsys.SyncDir(dir)); err != nil {
				err = errors.Join(err, f.Close())
			}
		}
	}
	if err != nil {
		return markFile{}, mark{}, diskError("open "+path, err)
	}
	var newest mark
	buf := make([]byte, markSlot)
	for i := range int64(2) {
		n, _ := f.ReadAt(buf, i*markSlot) // decodeMark refuses what could not be read
		m, err := decodeMark(buf[:n])
		if errors.Is(err, backend.ErrNotSupported) {
			return markFile{}, mark{}, errors.Join(err, f.Close())
		}
		if err == nil && m.count > newest.count {
			newest = m
		}
	}
	return markFile{f}, newest, nil
}

// writeMark records how far the log is durable.
func (w *writer) writeMark() error { return w.writeMarkAt(w.head.seq, w.synced) }

// writeMarkAt writes a mark that names head as the newest segment, with the groups as they are at the position durable.
func (w *writer) writeMarkAt(head uint32, durable position) error {
	w.mark = mark{count: w.mark.count + 1, head: head, durable: durable, roster: w.roster()}
	w.markBuf = w.mark.encode(w.markBuf)
	if err := w.overwrite(disk.File.WriteAt, w.marks.file, "the mark", w.markBuf, int64(w.mark.count%2)*markSlot); err != nil {
		return err
	}
	w.l.busy(true)
	defer w.l.busy(false)
	if err := w.marks.file.SyncData(); err != nil {
		return diskError("sync mark", err)
	}
	w.marked = time.Now()
	return nil
}

func (m markFile) close() error {
	if m.file == nil {
		return nil
	}
	return m.file.Close()
}
