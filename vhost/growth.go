package vhost

import (
	"fmt"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/vhost/internal/guest"
	"github.com/opencurve/curve-nbd/vhost/internal/wire"
)

// growth tells a client when to read the size of its disk again. A client that reconnects does not read it by itself,
// although the volume may have grown meanwhile. So each size that this connection has not read is announced.
type growth struct {
	channel atomic.Pointer[guest.Signal]
	// read is the number of sectors that the client has last read, and announced the one that it was last told about.
	// announced returns to 0 when a queue starts, because QEMU ignores the message for a device that is stopped.
	read, announced atomic.Uint64
}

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
	<-c.opening.tried
	c.mu.RLock()
	defer c.mu.RUnlock()
	if c.volume == nil {
		_, failure := c.opening.state()
		return nil, volumeError{failure}
	}
	config := c.disk.config(c.volume.Info())
	c.growth.read.Store(config.Sectors)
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
	if sectors != g.read.Load() && c.isRunning() && g.announced.Swap(sectors) != sectors {
		g.channel.Load().Send(wire.Message{Kind: wire.ConfigChanged}.Encode())
	}
}
