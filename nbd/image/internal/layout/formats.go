package layout

import (
	"errors"
	"math"
)

var errFooter = errors.New("its footer is missing")

func (f *file) vmdk() {
	const compressed, grainHeader, zeroGrain = 1 << 16, 12, 1
	h := f.read(0, sector)
	if le64(h[56:]) == math.MaxUint64 && f.need(0, 3*sector) { // a stream has its real header before the end marker
		h = f.read(f.size-2*sector, sector)
		if !has(h, 0, "KDMV") {
			f.fail(errFooter)
		}
	}
	flags, disk, grain := le32(h[8:]), le64(h[12:])*sector, le64(h[20:])*sector
	perTable, directory := le32(h[44:]), le64(h[56:])*sector
	covered, lastPacked := perTable*grain, uint64(0)
	if covered == 0 {
		f.fail(errTables)
		return
	}
	for i, table := range f.table(directory, (disk+covered-1)/covered, 4) {
		for j, entry := range f.table(le32(table)*sector, perTable, 4) {
			switch at := le32(entry); {
			case at <= zeroGrain:
			case flags&compressed != 0:
				lastPacked = max(lastPacked, at*sector)
			default:
				f.needCluster(at*sector, i*perTable+j, grain, disk)
			}
		}
	}
	if lastPacked != 0 {
		f.need(lastPacked, grainHeader+le32(f.read(lastPacked, grainHeader)[8:]))
	}
}

func (f *file) vpc() {
	f.need(0, 4*sector)
	if last := f.read(f.size-sector, sector); !has(last, 0, vhdCookie) && !has(last, 1, vhdCookie) { // old footers have 511 bytes
		f.fail(errFooter)
	}
}

// vhdx leaves the tables to QEMU, which checks them against the size rounded up to sectors.
func (f *file) vhdx() { f.need(0, (f.size+sector-1)/sector*sector) }

func (f *file) vdi() {
	h := f.read(0, 392)
	data, block, allocated := le32(h[344:]), le32(h[376:]), le32(h[388:])
	f.need(0, data+block*allocated)
}

func (f *file) qed() {
	const zeroCluster = 1
	h := f.read(0, 64)
	cluster, tableClusters, l1, disk := le32(h[4:]), le32(h[8:]), le64(h[40:]), le64(h[48:])
	entries := tableClusters * cluster / 8
	for i, l2 := range f.table(l1, entries, 8) {
		for j, entry := range f.table(le64(l2), entries, 8) {
			if at := le64(entry); at > zeroCluster {
				f.needCluster(at, i*entries+j, cluster, disk)
			}
		}
	}
}

// oldParallels has offsets in sectors instead of clusters, and a size of 32 bits.
const oldParallels = "WithoutFreeSpace"

func (f *file) parallels() {
	const header = 64
	h := f.read(0, header)
	cluster, entries := le32(h[28:])*sector, le32(h[32:])
	unit := cluster
	if has(h, 0, oldParallels) {
		unit = sector
	}
	for n, entry := range f.table(header, entries, 4) {
		if at := le32(entry); at != 0 {
			f.needCluster(at*unit, n, cluster, parallelsSize(h))
		}
	}
}

func parallelsSize(head []byte) uint64 {
	if has(head, 0, oldParallels) {
		return le32(head[36:]) * sector
	}
	return le64(head[36:]) * sector
}
