package guest

import (
	"fmt"
	"slices"
	"sync/atomic"
	"unsafe"

	"github.com/opencurve/curve-nbd/vhost/internal/wire"
	"github.com/opencurve/curve-nbd/volume"
)

// logPage is how much memory one bit of the dirty log stands for, whatever the size of the machine's pages.
const logPage = 4096

// Memory is the memory of a guest. Read, Write and rings may use it concurrently, but not while it is changed.
type Memory struct {
	// Quota bounds the number and the size of its mappings.
	Quota *volume.Limits
	// Logging says that a migration is under way, so that each write must be noted in the dirty log.
	Logging bool

	regions []region
	log     mapping
}

type region struct {
	guest, client uint64
	mapping
}

// Add maps a region from its file.
func (m *Memory) Add(r wire.Region, fd int) error {
	if r.Guest+r.Size < r.Guest || r.Client+r.Size < r.Client {
		return fmt.Errorf("a region of %d bytes at %#x wraps around", r.Size, r.Guest)
	} else if len(m.regions) == MaxRegions {
		return fmt.Errorf("the guest's memory has more than %d regions", MaxRegions)
	}
	mapped, err := mapFile(fd, r.Offset, r.Size, m.Quota)
	if err == nil {
		m.regions = append(m.regions, region{r.Guest, r.Client, mapped})
	}
	return err
}

// Remove unmaps a region. Regions are counted in the order of their adding.
func (m *Memory) Remove(i int) {
	m.regions[i].unmap()
	m.regions = slices.Delete(m.regions, i, i+1)
}

// RemoveAll unmaps all regions.
func (m *Memory) RemoveAll() {
	for i := range m.regions {
		m.regions[i].unmap()
	}
	m.regions = nil
}

// SetLog replaces the dirty log, which has a bit for each page of the guest.
func (m *Memory) SetLog(l wire.Log, fd int) (err error) {
	m.log.unmap()
	if l.Offset%4 != 0 {
		return fmt.Errorf("the dirty log is at the unaligned offset %d", l.Offset)
	} else if l.Size > 0 {
		m.log, err = mapFile(fd, l.Offset, l.Size, m.Quota)
	}
	return err
}

// AwaitsLog says that nothing may be written yet. QEMU starts the queues before it sends the log, if it reconnects
// during a migration.
func (m *Memory) AwaitsLog() bool { return m.Logging && m.log.data == nil }

// Close unmaps everything.
func (m *Memory) Close() {
	m.RemoveAll()
	m.log.unmap()
}

// at returns up to n bytes at a guest address: fewer at the end of a region, and none outside of all regions.
func (m *Memory) at(address uint64, n int) []byte {
	for i := range m.regions {
		r := &m.regions[i]
		if off := address - r.guest; off < uint64(len(r.data)) {
			return r.data[off:min(off+uint64(n), uint64(len(r.data)))]
		}
	}
	return nil
}

// atClient returns exactly n bytes at an address of the client's process, with their region, or nil.
func (m *Memory) atClient(address uint64, n int) ([]byte, *region) {
	for i := range m.regions {
		r := &m.regions[i]
		if off := address - r.client; off < uint64(len(r.data)) && uint64(len(r.data))-off >= uint64(n) {
			return r.data[off:][:n:n], r
		}
	}
	return nil, nil
}

// Read copies from a guest address. It returns false if a part of the range is not in the guest's memory.
func (m *Memory) Read(to []byte, address uint64) bool {
	for len(to) > 0 {
		n := copy(to, m.at(address, len(to)))
		if n == 0 {
			return false
		}
		to, address = to[n:], address+uint64(n)
	}
	return true
}

// Write is the counterpart of Read.
func (m *Memory) Write(address uint64, from []byte) bool {
	for len(from) > 0 {
		n := copy(m.at(address, len(from)), from)
		if n == 0 {
			return false
		}
		m.mark(address, n)
		from, address = from[n:], address+uint64(n)
	}
	return true
}

// mark tells a migration to send a range again. It must follow the write, or the old bytes could be the ones sent.
func (m *Memory) mark(address uint64, n int) {
	if !m.Logging {
		return
	}
	for page := address / logPage; page <= (address+uint64(n)-1)/logPage && page/8 < uint64(len(m.log.data)); page++ {
		word := unsafe.Pointer(&m.log.data[page/32*4]) // the mapping has whole pages, so it has the whole word
		atomic.OrUint32((*uint32)(word), 1<<(page%32))
	}
}
