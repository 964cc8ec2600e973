//go:build planted && !race

package simcluster

import (
	"bytes"
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
)

// fileKind is a kind of file that may rot or get lost.
type fileKind struct {
	list        func(*drive) []string
	rots, loses *planted.RarePath
}

func newFileKind(name string, list func(*drive) []string) fileKind {
	return fileKind{list, planted.MarkRare("fault: " + name + " rots"), planted.MarkRare("fault: " + name + " is lost")}
}

func keep(paths []string, wanted func(string) bool) []string {
	return slices.DeleteFunc(paths, func(p string) bool { return !wanted(p) })
}

func isLayer(path string) bool {
	id, _ := chunkOfFile(path)
	return id > backend.MaxLayeredChunk
}

// dataFiles hold the data of volumes, which a replica can fetch from another. raftFiles hold what it has promised.
var (
	dataFiles = []fileKind{
		newFileKind("a chunk file", func(d *drive) []string { return slices.DeleteFunc(d.chunkFiles(), isLayer) }),
		newFileKind("a layer", func(d *drive) []string { return keep(d.chunkFiles(), isLayer) }),
		newFileKind("a file of places", func(d *drive) []string { return d.files(placesDir) }),
	}
	raftFiles = []fileKind{
		newFileKind("a raft snapshot", func(d *drive) []string {
			return keep(d.files(copysetsDir), func(p string) bool { return strings.HasPrefix(path.Base(p), "snapshot-") })
		}),
		newFileKind("a log segment", func(d *drive) []string {
			return keep(d.files(logDir), isSegment)
		}),
	}
	serverReplaced = planted.MarkRare("fault: a chunkserver is replaced")
)

func isSegment(file string) bool { return path.Dir(file) == logDir && path.Ext(file) == ".segment" }

// chunkOfFile returns the id of the chunk or layer that a file holds.
func chunkOfFile(p string) (backend.ChunkID, bool) {
	id, err := strconv.ParseUint(path.Base(p), 16, 64)
	return backend.ChunkID(id), err == nil && len(path.Base(p)) == 16
}

// damage harms the one chunkserver that the fault budget allows, which is the first that it is called for.
func (n *nemesis) damage(m *machine) func() {
	if n.damaged == nil && m.id() != 0 {
		n.damaged = m
	}
	m = n.damaged
	if m == nil || m.gone {
		return nil
	}
	// The log holds its payloads in places, so their loss may cost a replica too.
	kinds := dataFiles[:2]
	if n.offlineAfter > settleTime {
		if n.oneIn(6) {
			n.replace(m)
			return nil
		}
		kinds = slices.Concat(dataFiles, raftFiles)
	}
	i := below(n.cluster, len(kinds))
	if i >= 2 {
		m.logDamaged.Store(true)
	}
	if i >= len(dataFiles) {
		m.mayRefuse.Store(true)
	}
	for range pick(n.cluster, 1, 1, 3) {
		n.harm(m, kinds[i])
	}
	return nil
}

// harm lets a file rot, or removes it during a restart.
func (n *nemesis) harm(m *machine, kind fileKind) {
	lose, runs := n.oneIn(2), m.running()
	if runs && (lose || n.oneIn(2)) {
		m.stop(false)
		defer m.start()
	}
	files := kind.list(&m.disk)
	if len(files) == 0 {
		return
	}
	file, fs := pick(n.cluster, files...), m.disk.direct()
	if lose {
		if err := errors.Join(fs.Remove(file), fs.SyncDir(path.Dir(file))); err != nil {
			n.violate("cannot remove %s: %v", file, err)
		}
		n.log.Warn("DAMAGE: a file is lost", "host", m.host, "file", file)
		kind.loses.Reached()
	} else if used := m.disk.usedBytes(file); len(used) > 0 {
		off := pick(n.cluster, used...)
		if fs.Flip(file, off, 0) == nil { // unless the process has just freed it
			n.log.Warn("DAMAGE: a bit rots", "host", m.host, "file", file, "off", off)
			n.rotten = append(n.rotten, m)
			kind.rots.Reached()
		}
	}
}

// content returns the bytes of a file, as far as they can be read.
func (d *drive) content(file string) (data []byte) {
	f, err := d.direct().Open(file)
	for err == nil {
		var n int
		part := make([]byte, chunkBytes)
		n, err = f.ReadAt(part, int64(len(data)))
		data = append(data, part[:n]...)
	}
	return data
}

// usedBytes returns an offset in each block of a file that has more than zeros.
func (d *drive) usedBytes(file string) (offsets []int64) {
	data := d.content(file)
	for off := 0; off < len(data); off += blockBytes {
		if used := len(bytes.TrimRight(data[off:min(off+blockBytes, len(data))], "\x00")); used > 0 {
			offsets = append(offsets, int64(off+below(d.c, used)))
		}
	}
	return offsets
}

// replace takes a chunkserver away for good, and adds an empty one.
func (n *nemesis) replace(m *machine) {
	n.log.Warn("DAMAGE: a chunkserver is replaced", "host", m.host)
	n.refusals.faultsChanged(false)
	m.stop(n.oneIn(2))
	m.gone = true
	n.addServer(m.pool)
	n.orderRetirement(m)
	serverReplaced.Reached()
}

// replaceIfRefused does what the operator is told to do about a chunkserver that refuses its damaged disk.
func (n *nemesis) replaceIfRefused() {
	if m := n.damaged; m != nil && !m.gone && m.refused.Load() {
		n.replace(m)
	}
}

var blockLost = planted.MarkRare("fault: a block rots on all replicas")

// loseBlock goes beyond the fault budget: a block rots on all replicas. That must cost no more than this block, whose
// reads fail instead of waiting, and a write of the whole block must heal it.
func (n *nemesis) loseBlock() error {
	o, err := n.newVolume("doomed", chunkBytes)
	if err != nil {
		return err
	}
	defer o.close()
	data := n.noise(2 * blockBytes)
	if err := n.inTime("a write", func() error { return o.write(0, data) }); err != nil {
		return err
	}
	if _, err := n.settle(); err != nil {
		return err
	}
	for _, m := range n.servers {
		for _, file := range m.disk.chunkFiles() {
			if off := bytes.Index(m.disk.content(file), data[:blockBytes]); off >= 0 {
				err = errors.Join(err, m.disk.direct().Flip(file, int64(off), 0))
			}
		}
	}
	if err != nil {
		return err
	}
	n.log.Warn("DAMAGE: a block rots on all replicas")
	n.refusals.faultsChanged(false)
	blockLost.Reached()
	expect := func(off int64, want []byte) error {
		got, err := o.read(off, int64(len(want)))
		if err == nil && !bytes.Equal(got, want) {
			err = fmt.Errorf("a read at %d returns other data", off)
		}
		return err
	}
	return n.inTime("requests near a block that is lost", func() error {
		began := time.Now()
		if err := expect(0, data); !errors.Is(err, backend.ErrChecksum) {
			return fmt.Errorf("a read of it ends after %v with: %v", time.Since(began), err)
		}
		if err := errors.Join(expect(blockBytes, data[blockBytes:]), o.write(0, data[:blockBytes])); err != nil {
			return err
		}
		return expect(0, data)
	})
}
