package vhost

import (
	"cmp"
	"fmt"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/vhost/internal/guest"
	"github.com/opencurve/curve-nbd/vhost/internal/wire"
)

// growth tells a client when to read the size of its disk again. A client that reconnects does not read it by itself,
// although the volume may have grown meanwhile. So each size that this connection has not read is announced.
type growth struct {
	channel atomic.Pointer[guest.Signal]
	// read is the number of sectors that the client last read, and announced the number that it was last notified of.
	// announced returns to 0 when a queue starts, because QEMU ignores the message for a device that is stopped.
	read, announced atomic.Uint64

	// The goroutine that reads messages owns these fields. hasPaused says that the guest has stopped a queue on this
	// connection, and hasNewArea that it has got an in-flight area since.
	hasPaused, hasNewArea bool
	// overstates makes the next read of the size return one block too many, which is corrected at once. QEMU 7.2
	// interrupts its guest only if the size differs from the one that QEMU last read, whatever the guest knows. Later
	// releases are recognized by ProtocolDeviceState, and never get a wrong size.
	overstates bool
}

// noteStart is called before a queue starts. A guest that comes with a used queue was migrated or restored. Its
// hypervisor has read the present size, but the guest may know an older one.
func (c *conn) noteStart(base uint16) {
	if g := &c.growth; base != 0 && (g.hasNewArea || !g.hasPaused) {
		g.read.Store(0)
		g.overstates = g.hasNewArea && c.hypervisor().isQEMU && c.protocol&wire.ProtocolDeviceState == 0
	}
}

func (g *growth) announce() { g.channel.Load().Send(wire.Message{Kind: wire.ConfigChanged}.Encode()) }

// config returns the reply to GetConfig. A client asks for it when it creates the device, so a guest does not start
// with a volume that cannot be opened.
func (c *conn) config(asked wire.ConfigRange) ([]byte, error) {
	offset := asked.Offset
	if offset >= maxConfig { // cloud-hypervisor up to v50 counts from there, as the registers of virtio-mmio do
		offset -= maxConfig
	}
	if uint64(offset)+uint64(asked.Size) > maxConfig {
		return nil, fmt.Errorf("it asks for %d bytes at %d of a configuration of %d", asked.Size, asked.Offset, maxConfig)
	}
	<-c.tried
	c.mu.RLock()
	defer c.mu.RUnlock()
	if c.volume == nil {
		failure, _ := c.socket.failing.Get(c)
		return nil, volumeError{cmp.Or(failure.Cause, c.ctx.Err())}
	}
	config := c.disk.config(c.volume.Info())
	if g := &c.growth; offset == 0 {
		if g.overstates {
			g.overstates = false
			config.Sectors += uint64(config.BlockSize / wire.SectorSize)
			g.announce()
		}
		g.read.Store(config.Sectors)
	}
	space := make([]byte, maxConfig)
	copy(space, wire.Body(config))
	return append(wire.Body(asked), space[offset:][:asked.Size]...), nil
}

// volumeError is the failure of a message that is not the client's fault.
type volumeError struct{ cause error }

func (e volumeError) Error() string { return fmt.Sprint("the volume cannot be opened: ", e.cause) }

// announceGrowth never waits, so it does nothing while the device is being changed.
func (c *conn) announceGrowth() {
	if !c.mu.TryRLock() {
		return
	}
	defer c.mu.RUnlock()
	if c.volume == nil || c.ctx.Err() != nil {
		return
	}
	g, sectors := &c.growth, c.disk.sectors(c.volume.Info())
	if sectors != g.read.Load() && c.isRunning() && g.channel.Load() != nil && g.announced.Swap(sectors) != sectors {
		g.announce()
	}
}
