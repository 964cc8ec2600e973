package vhost

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/vhost/internal/guest"
	"github.com/opencurve/curve-nbd/vhost/internal/wire"
)

// remapTime is how long after a change of a memory slot a request waits for memory that is missing. QEMU resizes a
// region by removing it and adding it again, while the guest runs. No message says that a change is complete.
const remapTime = 5 * time.Second

// offersSlots says whether the client may send its memory region by region.
//
// With slots, QEMU sends only changes, and 7.2 misses a reconnect while the guest is paused. The only remedy is
// recoverMemory, which needs privileges. So a QEMU that has no use for slots gets none. libblkio always needs them,
// also within QEMU. It is recognized because it begins with SetOwner, unlike QEMU's own device.
func (c *conn) offersSlots() bool {
	return c.setup.has(wire.SetOwner) || !c.hypervisor().hasPlainMemory
}

// regionFile is a region with a descriptor of its file.
type regionFile struct {
	wire.Region
	fd int
}

// regionFiles has the guest's memory as a successor needs it.
type regionFiles []regionFile

func (all regionFiles) close() {
	for _, r := range all {
		_ = unix.Close(r.fd)
	}
}

// messages returns the messages that rebuild the memory: a table, which 0.4.0 understands too, and one slot for each
// region that does not fit into it. They only borrow the descriptors.
func (all regionFiles) messages() []wire.Message {
	if len(all) == 0 {
		return nil
	}
	messages := []wire.Message{{Kind: wire.SetMemTable, Body: wire.Body(wire.MemTable{Count: uint32(min(len(all), wire.MaxFiles))})}}
	for i, r := range all {
		if table := &messages[0]; i < wire.MaxFiles {
			table.Body, table.Files = append(table.Body, wire.Body(r.Region)...), append(table.Files, r.fd)
		} else {
			messages = append(messages, wire.Message{Kind: wire.AddMemReg, Body: wire.Body(wire.MemSlot{Region: r.Region}), Files: []int{r.fd}})
		}
	}
	return messages
}

// changeMemory serves SetMemTable, AddMemReg and RemMemReg.
func (c *conn) changeMemory(m *wire.Message) error {
	return c.change(func() (err error) {
		switch m.Kind {
		case wire.SetMemTable:
			err = with(m, func(table wire.MemTable) error { return c.setTable(table, m.Body[binary.Size(table):], m.Files) })
		case wire.AddMemReg:
			err = withFile(m, func(s wire.MemSlot, fd int) error { return c.addRegion(s.Region, fd) })
		case wire.RemMemReg: // libblkio sends a descriptor with it, and QEMU does not
			err = with(m, c.removeRegion)
		}
		c.usesSlots = c.usesSlots || m.Kind != wire.SetMemTable
		if c.usesSlots {
			c.remapUntil = time.Now().Add(remapTime)
		}
		return errors.Join(err, c.noteMemory())
	})
}

func (c *conn) setTable(table wire.MemTable, regions []byte, files []int) error {
	if int(table.Count) != len(files) {
		return fmt.Errorf("it has %d regions and %d file descriptors", table.Count, len(files))
	}
	c.memory.RemoveAll()
	c.regions.close()
	c.regions = nil
	for _, fd := range files {
		region, err := wire.Decode[wire.Region](regions)
		if err == nil {
			err = c.addRegion(region, fd)
		}
		if err != nil {
			return err
		}
		regions = regions[binary.Size(region):]
	}
	return nil
}

func (c *conn) addRegion(r wire.Region, fd int) error {
	if err := c.memory.Add(r, fd); err != nil {
		return err
	}
	own, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	if err == nil {
		c.regions = append(c.regions, regionFile{r, own})
	}
	return err
}

// find returns the index of a region, or -1. The offset is not compared, as QEMU leaves it out of a removal.
func (all regionFiles) find(r wire.Region) int {
	return slices.IndexFunc(all, func(has regionFile) bool { return has.Guest == r.Guest && has.Size == r.Size && has.Client == r.Client })
}

func (c *conn) removeRegion(s wire.MemSlot) error {
	i := c.regions.find(s.Region)
	if i < 0 && !c.setup.has(wire.SetOwner) {
		return nil // only the previous gateway had this region
	} else if i < 0 {
		return fmt.Errorf("it removes %d bytes at %#x, which are no region", s.Size, s.Guest)
	}
	c.memory.Remove(i)
	_ = unix.Close(c.regions[i].fd)
	c.regions = slices.Delete(c.regions, i, i+1)
	return nil
}

// noteMemory lists the regions in the in-flight area, for a later gateway's recoverMemory.
func (c *conn) noteMemory() error {
	var list []wire.Region
	if c.usesSlots {
		for _, r := range c.regions {
			list = append(list, r.Region)
		}
	}
	return c.inflight.NoteRegions(list)
}

// recoverMemory runs after SetInflightFD. If QEMU has missed the reconnect, and so skipped the handshake, it has sent
// some regions only to the previous gateway. recoverMemory finds those in the in-flight area, and opens them through
// /proc.
func (c *conn) recoverMemory() error {
	var missing []wire.Region
	if !c.setup.has(wire.SetOwner) {
		missing = slices.DeleteFunc(c.inflight.Regions(), func(r wire.Region) bool { return c.regions.find(r) >= 0 })
	}
	err := c.inflight.Reopen(c.pid, c.uid, missing, func(r wire.Region, fd int) error {
		c.usesSlots = true
		return c.change(func() error { return c.addRegion(r, fd) })
	})
	if err != nil {
		return fmt.Errorf("%w (%v)", errMemoryLost, err)
	}
	return c.noteMemory()
}

var errMemoryLost = errors.New("QEMU 7.2 has lost a gateway while the guest was paused, and does not share the guest's memory again: " +
	"save and restore the guest, or start it anew")

// whyNoMemory explains a client that starts its disk without any memory.
func (c *conn) whyNoMemory() error {
	if !c.setup.has(wire.SetOwner) && c.hypervisor().isQEMU && !c.hypervisor().hasPlainMemory {
		return fmt.Errorf("either %w; or %w", guest.ErrUnshared, errMemoryLost)
	}
	return guest.ErrUnshared
}

// mayRemap reports whether a memory slot has changed recently, so that missing memory may be about to return.
func (q *queue) mayRemap() bool { return q.now.Before(q.device.remapUntil) }
