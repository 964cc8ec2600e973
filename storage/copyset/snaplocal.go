package copyset

import (
	"io"

	"github.com/opencurve/curve-nbd/storage/copyset/journal"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// Data that applies to one replica only is stored in sections after the checksum of its raft snapshot file, and is not
// sent to other replicas: first the ages of the chunk files, then the journal of changed blocks. A program ignores the
// sections that it does not know, and a replica works without them. Each has this form; integers are little endian:
//
//	 0  magic    8 bytes
//	 8  version  u32  1
//	12  bytes    u32  of the body
//	16  body
//	..  sum      u32  crc32c of all before
const (
	sectionVersion    = 1
	sectionHeaderSize = 16
)

// section describes one kind of section.
type section struct {
	magic    string
	what     string
	maxBytes int64
}

var (
	agesSection    = section{"CurveAgs", "the ages of the chunks", state.MaxChunks * 16}
	journalSection = section{"CurveChg", "the changed blocks", state.MaxBytes}
)

func (k section) write(to io.Writer, body *state.Encoder) error {
	header := make([]byte, sectionHeaderSize)
	copy(header, k.magic)
	byteOrder.PutUint32(header[8:], sectionVersion)
	byteOrder.PutUint32(header[12:], uint32(body.Len()))
	return writeSummed(to, header, body)
}

// read checks the section at off, and returns its body and its end. The body is nil if the file ends at off.
func (k section) read(from io.ReaderAt, off int64) (body io.Reader, end int64, err error) {
	header := make([]byte, sectionHeaderSize)
	if n, err := from.ReadAt(header, off); n == 0 && err == io.EOF {
		return nil, off, nil
	} else if n < len(header) {
		return nil, 0, badSnapshot("%s are cut short (%v)", k.what, err)
	}
	size := int64(byteOrder.Uint32(header[12:]))
	if string(header[:8]) != k.magic || byteOrder.Uint32(header[8:]) != sectionVersion || size > k.maxBytes {
		return nil, 0, badSnapshot("%s begin with %x", k.what, header)
	}
	if err := checkSummed(from, off, sectionHeaderSize+size, k.what); err != nil {
		return nil, 0, err
	}
	return io.NewSectionReader(from, off+sectionHeaderSize, size), off + sectionHeaderSize + size + 4, nil
}

// localState is the content of the sections.
type localState struct {
	ages    *state.Encoder
	journal journal.Frozen
}

// localState returns the sections for a raft snapshot of these chunks. Call it between two waves.
func (c *core) localState(chunks *state.Chunks) *localState {
	return &localState{c.encodeAges(chunks), c.journal.Freeze()}
}

func (l *localState) writeTo(to io.Writer) error {
	if err := agesSection.write(to, l.ages); err != nil {
		return err
	}
	if body := l.journal.Encode(); body.Len() <= journalSection.maxBytes {
		return journalSection.write(to, body)
	}
	return nil
}

// readSections calls read with the file of the newest snapshot and the offset of its first section, if there is a
// snapshot.
func (s *snapshots) readSections(read func(from io.ReaderAt, off int64) error) error {
	m := s.newest()
	if m == nil {
		return nil
	}
	f, err := s.fs.Open(s.dir + "/" + m.ID)
	if err != nil {
		return disk.Error("open "+m.ID, err)
	}
	defer f.Close()
	header := make([]byte, snapshotHeaderSize)
	if err := readFull(f, header, 0); err != nil {
		return err
	}
	conf, data, err := snapshotSizes(header)
	if err != nil {
		return err
	}
	return read(f, snapshotHeaderSize+conf+data+4)
}

// loadJournal restores the journal of the newest raft snapshot, which ends with the entry applied. If the snapshot
// has none, the journal begins there.
func (s *raftStorage) loadJournal(applied uint64) {
	s.journal.Forget(applied)
	err := s.snaps.readSections(func(from io.ReaderAt, off int64) error {
		_, off, err := agesSection.read(from, off)
		if err != nil {
			return err
		}
		body, _, err := journalSection.read(from, off)
		if body == nil {
			return err
		}
		stored, err := journal.Decode(body)
		if err == nil {
			s.journal.Load(stored)
		}
		return err
	})
	if err != nil {
		s.slog.Warn("the journal of changed blocks is not readable: a replica that is away now may have to compare all data", "err", err)
	}
}
