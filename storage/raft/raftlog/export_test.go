package raftlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"

	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// PlantedBugs are the names that WithBug takes.
var PlantedBugs = []string{
	"skip sync", "publish before sync", "skip sync of the tail at open", "skip sync of segment headers",
	"skip truncation record", "keep durable over truncation", "skip directory sync", "free before durable", "skip reset",
}

// WithBug breaks the log on purpose.
func (o Options) WithBug(name string) Options {
	if name != "" && !planted.On {
		panic("bugs can be planted only with the build tag planted")
	}
	switch name {
	case "":
	case "skip sync":
		o.planted |= skipSync
	case "publish before sync":
		o.planted |= finishEarly
	case "skip sync of the tail at open":
		o.planted |= skipTailSync
	case "skip sync of segment headers":
		o.planted |= skipHeaderSync
	case "skip truncation record":
		o.planted |= skipTruncateRecord
	case "keep durable over truncation":
		o.planted |= skipClamp
	case "skip directory sync":
		o.planted |= skipDirSync
	case "free before durable":
		o.planted |= freeEarly
	case "skip reset":
		o.planted |= skipReset
	case "skip the wipe at open":
		o.planted |= skipWipe
	case "skip checksums":
		o.planted |= skipChecksum
	case "forget what was durable":
		o.planted |= ignoreDurable
	default:
		panic(fmt.Sprintf("no bug %q", name))
	}
	return o
}

// WithIdle writes the mark after so short a rest.
func (o Options) WithIdle(d time.Duration) Options {
	o.idle = d
	return o
}

// Segments says how many are in use.
func (l *Log) Segments() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.segs)
}

// SetVersion makes a segment file one of another format version.
func SetVersion(t *testing.T, fsys disk.FS, path string, version uint32) {
	t.Helper()
	f, err := fsys.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	var b [sectorBytes]byte
	if _, err := f.ReadAt(b[:], 0); err != nil {
		t.Fatal(err)
	}
	binary.LittleEndian.PutUint32(b[8:], version)
	binary.LittleEndian.PutUint32(b[48:], crc32.Checksum(b[:48], castagnoli))
	if _, err := f.WriteAt(b[:], 0); err != nil {
		t.Fatal(err)
	}
}

// Dump describes the segments in use.
func (l *Log) Dump() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := fmt.Sprintf("drops %d queue %d spares %d;", len(l.drops), len(l.queue), l.pool.count())
	for _, seg := range l.segs {
		s += fmt.Sprintf(" %d:%d", seg.seq, seg.live)
	}
	return s
}

// Cached is the bytes of entries in memory.
func (l *Log) Cached() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.cache.bytes
}

// Batches is how many were written.
func (l *Log) Batches() float64 { return testutil.ToFloat64(l.meters.batches) }

// Spares counts the spare segments.
func (l *Log) Spares() int { return l.pool.count() }

// Plantable says whether WithBug works.
const Plantable = planted.On

// AppendBehindGap returns a function that writes what a power cut may leave of a round with two batches: one sector
// that is missing, and a whole batch with the entry. The log must have one group, whose last record is an entry.
func AppendBehindGap(t *testing.T, l *Log, log *raftEntry) func(disk.FS) {
	l.mu.Lock()
	defer l.mu.Unlock()
	g := l.groups[1]
	last := g.slot(g.last)
	gap := at(last.seg.seq, roundUp(int64(last.off+last.size)))
	r := record{kind: recordEntry, copyset: g.id, num: g.num + 2, index: log.Index, term: log.Term, appended: never, data: log.Data}
	batch := r.appendTo(make([]byte, batchHeadLen), last.seg.salt, gap+sectorBytes+batchHeadLen)
	batchHeader{salt: last.seg.salt, pos: gap + sectorBytes, prev: gap, durable: gap, length: int64(len(batch) - batchHeadLen), count: 1}.encode(batch)
	path := last.seg.path
	return func(fsys disk.FS) {
		f, err := fsys.Open(path)
		if err == nil {
			_, err = f.WriteAt(batch, gap.off()+sectorBytes)
			err = errors.Join(err, f.Close())
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}
