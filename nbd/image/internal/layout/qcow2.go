package layout

import (
	"compress/flate"
	"fmt"
	"io"
	"math/bits"

	"github.com/klauspost/compress/zstd"
)

// qcow2 follows QEMU's docs/interop/qcow2.txt.
func (f *file) qcow2() {
	const (
		usesZstd, subclusters  = 1 << 3, 1 << 4                 // features
		zeros, packed, address = 1, 1 << 62, 0x00fffffffffffe00 // bits of an entry
	)
	h := f.read(0, 80)
	version, shift, disk, features := be32(h[4:]), be32(h[20:]), be64(h[24:]), be64(h[72:])
	l1Entries, l1, refcounts, refcountClusters := be32(h[36:]), be64(h[40:]), be64(h[48:]), be32(h[56:])
	if shift < 9 || shift > 21 {
		f.fail(errTables)
		return
	}
	cluster, width, lastPacked := uint64(1)<<shift, uint64(8), uint64(0)
	if version < 3 {
		features = 0
	} else if features&subclusters != 0 {
		width = 16
	}
	f.need(refcounts, refcountClusters*cluster)
	for i, l2 := range f.table(l1, l1Entries, 8) {
		for j, entry := range f.table(be64(l2)&address, cluster/width, width) {
			n := i*(cluster/width) + j
			switch e := be64(entry); {
			case e&packed != 0:
				lastPacked = max(lastPacked, e&(1<<(70-shift)-1))
			case e&zeros != 0 || e&address == 0:
			case features&subclusters != 0:
				allocated := uint64(bits.Len64(be32(entry[12:]))) * cluster / 32
				f.needCluster(e&address, n, cluster, min(disk, n*cluster+allocated))
			default:
				f.needCluster(e&address, n, cluster, disk)
			}
		}
	}
	if lastPacked != 0 && f.need(lastPacked, 1) {
		if err := unpacks(io.NewSectionReader(f.r, int64(lastPacked), int64(2*cluster)), int64(cluster), features&usesZstd != 0); err != nil {
			f.fail(fmt.Errorf("its last compressed cluster is unreadable: %v", err))
		}
	}
}

// unpacks decodes a compressed cluster, because its entry has its length only in whole sectors.
func unpacks(r io.Reader, cluster int64, isZstd bool) error {
	const maxWindow = 8 << 20
	if isZstd {
		z, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxWindow))
		if err != nil {
			return err
		}
		defer z.Close()
		r = z
	} else {
		r = flate.NewReader(r)
	}
	_, err := io.CopyN(io.Discard, r, cluster)
	return err
}
