// Package layout finds out from the headers and tables of an image how long it must be. QEMU reads what is
// missing from a file as zeros, and `qemu-img check` does not notice if only a part of a cluster is missing.
package layout

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"iter"
)

const sector = 512

var errTables = errors.New("its tables are inconsistent")

// Check reports why an image in one of QEMU's formats is not complete. It uses constant memory, and reads at most
// size bytes of tables.
func Check(format string, r io.ReaderAt, size int64) error {
	f := &file{r: r, size: uint64(size)}
	checks := map[string]func(){"qcow2": f.qcow2, "vmdk": f.vmdk, "vpc": f.vpc, "vhdx": f.vhdx, "vdi": f.vdi, "qed": f.qed, "parallels": f.parallels}
	if check := checks[format]; check != nil {
		check()
	}
	return f.err
}

// Qcow2End returns the end of the last table or cluster that the disk of a qcow2 image needs.
func Qcow2End(r io.ReaderAt, size int64) int64 {
	f := &file{r: r, size: uint64(size)}
	f.qcow2()
	return int64(f.end)
}

// DiskSize returns the size of the disk if the header has it, and otherwise 0.
func DiskSize(format string, head []byte) int64 {
	if len(head) < sector {
		return 0
	}
	sizes := map[string]uint64{
		"qcow2": be64(head[24:]), "vmdk": le64(head[12:]) * sector, "vdi": le64(head[368:]), "qed": le64(head[48:]),
		"vpc": be64(head[48:]), "parallels": parallelsSize(head),
	}
	return max(int64(sizes[format]), 0)
}

// file is an image that is being checked. It keeps its first error. After that it reads as zeros, and its tables are
// empty.
type file struct {
	r            io.ReaderAt
	size, tables uint64
	// end is that of the last range that is needed.
	end uint64
	err error
}

func (f *file) fail(err error) {
	if f.err == nil {
		f.err = err
	}
}

// need requires a range to be inside the file.
func (f *file) need(off, length uint64) bool {
	if length > 0 && (off > f.size || length > f.size-off) {
		f.fail(fmt.Errorf("it has %d bytes, and needs at least %d", f.size, off+length))
	} else if length > 0 {
		f.end = max(f.end, off+length)
	}
	return f.err == nil
}

// needCluster requires the part of the disk's nth cluster that is inside the disk.
func (f *file) needCluster(off, n, cluster, disk uint64) {
	f.need(off, min(cluster, disk-min(disk, n*cluster)))
}

func (f *file) read(off, length uint64) []byte {
	p := make([]byte, length)
	if f.need(off, length) {
		if n, err := f.r.ReadAt(p, int64(off)); n < len(p) {
			f.fail(err)
		}
	}
	return p
}

// table yields the entries of a table with their numbers. Offset 0 stands for a table that is not allocated.
func (f *file) table(off, entries, width uint64) iter.Seq2[uint64, []byte] {
	const batch = 4096
	return func(yield func(uint64, []byte) bool) {
		for n := uint64(0); off != 0 && n < entries && f.err == nil; {
			part := f.read(off+n*width, min(batch, entries-n)*width)
			f.tables += uint64(len(part))
			if f.tables > f.size {
				f.fail(errTables)
			}
			for ; len(part) > 0 && f.err == nil; part, n = part[width:], n+1 {
				if !yield(n, part[:width]) {
					return
				}
			}
		}
	}
}

func be32(p []byte) uint64 { return uint64(binary.BigEndian.Uint32(p)) }
func be64(p []byte) uint64 { return binary.BigEndian.Uint64(p) }
func le32(p []byte) uint64 { return uint64(binary.LittleEndian.Uint32(p)) }
func le64(p []byte) uint64 { return binary.LittleEndian.Uint64(p) }

func has(p []byte, at int, magic string) bool {
	return len(p) >= at+len(magic) && string(p[at:at+len(magic)]) == magic
}
