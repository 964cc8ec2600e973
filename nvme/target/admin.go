package target

import (
	"cmp"
	"errors"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/nvme/internal/wire"
	"github.com/opencurve/curve-nbd/volume"
)

// serveControl serves all commands but those for IO. An error ends the connection.
func (q *queue) serveControl(t *task, c *wire.Command, data []byte) (err error) {
	q.setExpiry(false)
	defer q.setExpiry(true)
	is := func(fabrics byte) bool { return c.Opcode() == wire.OpFabrics && c.FabricsType() == fabrics }
	q.Heard()
	switch {
	case q.busy != nil:
		t.status = wire.ConnectBusy
	case is(wire.FabricsConnect) && q.controller == nil:
		t.result, err = q.connect(c, data)
	case is(wire.FabricsConnect) || q.controller == nil:
		t.status = wire.OutOfSequence
	case is(wire.FabricsAuthSend) || is(wire.FabricsAuthReceive):
		err = q.authenticate(t, c, data)
	case !q.admitted:
		t.status = wire.AuthRequired
	case is(wire.FabricsGet) && q.id == 0:
		t.result, t.status = q.controller.property(c.Dword(11))
	case is(wire.FabricsSet) && q.id == 0:
		t.status = q.controller.setProperty(c.Dword(11), c.Dword(12))
	case c.Opcode() == wire.OpFabrics:
		t.status = wire.InvalidOpcode
	case q.controller.config&configEnable == 0:
		t.status = wire.OutOfSequence
	case c.Opcode() == wire.OpGetLog:
		return q.serveLog(t, c)
	case c.Opcode() != wire.OpEvent:
		q.controller.serveAdmin(t, c)
	case q.controller.events.await(t):
		return nil
	default:
		t.status = wire.TooManyEvents
	}
	if r, refused := errors.AsType[*refusal](err); refused {
		t.status, t.result = r.status, r.result
	}
	if t.out == nil || t.status != wire.Success {
		t.out = nil
		return cmp.Or(err, q.batch.add(t))
	}
	return cmp.Or(err, q.sendPage(t, fixedPage(t.out), 0, c.DataLen()))
}

func (q *queue) setExpiry(runs bool) {
	if q.admitted && q.id == 0 {
		q.controller.setExpiry(runs)
	}
}

func (c *controller) serveAdmin(t *task, command *wire.Command) {
	switch command.Opcode() {
	case wire.OpKeepAlive: // each admin command restarts the timer
	case wire.OpAbort:
		t.result = 1 // the command was not aborted, which is always allowed
	case wire.OpIdentify:
		t.out, t.status = c.identify(command)
	case wire.OpGetFeatures:
		t.result, t.status = c.feature(byte(command.Dword(10)))
	case wire.OpSetFeatures:
		t.result, t.status = c.setFeature(command)
	default:
		t.status = wire.InvalidOpcode
	}
}

// Bits of the properties.
const (
	configEnable, configShutdown             = 1, 3 << 14
	statusReady, statusFatal, statusShutDown = 1, 2, 2 << 2
	// The controller has the NVM command set, is ready within 15 s, and needs contiguous queues.
	capabilities = 1<<37 | 30<<24 | 1<<16 | (maxEntries - 1)
)

func (c *controller) property(offset uint32) (value uint64, _ wire.Status) {
	switch offset {
	case wire.PropertyCapabilities:
		value = capabilities
	case wire.PropertyVersion:
		value = wire.Version
	case wire.PropertyConfig:
		value = uint64(c.config)
	case wire.PropertyStatus:
		if c.config&configEnable != 0 {
			value = statusReady
		}
		if c.unflushed {
			value |= statusFatal
		} else if c.config&configShutdown != 0 {
			value |= statusShutDown
		}
	default:
		return 0, wire.InvalidField
	}
	return value, wire.Success
}

func (c *controller) setProperty(offset, value uint32) wire.Status {
	if offset != wire.PropertyConfig {
		return wire.InvalidField
	}
	c.config, c.unflushed = value, false
	c.setEnabled(value&configEnable != 0)
	if value&configShutdown == 0 {
		return wire.Success
	}
	for _, a := range c.attached.all() { // a host relies on a shutdown to empty the write cache
		if m := a.namespace.acquire(); m != nil {
			err := do(m, &volume.Request{Op: backend.OpFlush, Wanted: c.admin.Context()})
			c.unflushed = c.unflushed || err != nil && !m.IsLost()
			m.release()
		}
	}
	return wire.Success
}

// defaultFeatures returns the features of a new controller. Those with local constants are mandatory, but have no effect
// here.
func defaultFeatures() map[byte]uint32 {
	const arbitration, power, temperature, recovery, atomicity = 0x01, 0x02, 0x04, 0x05, 0x0a
	return map[byte]uint32{
		arbitration: 7, power: 0, temperature: 0xffff, recovery: 0, atomicity: 0,
		wire.FeatureWriteCache: 1, wire.FeatureQueues: queueCounts(maxQueues), wire.FeatureEvents: 0,
	}
}

// queueCounts encodes equal numbers of submission and completion queues.
func queueCounts(n int) uint32 { return uint32(n-1)<<16 | uint32(n-1) }

func (c *controller) feature(id byte) (uint64, wire.Status) {
	if id == wire.FeatureKeepAlive {
		return uint64(c.keepAlive.Milliseconds()), wire.Success
	} else if value, known := c.features[id]; known {
		return uint64(value), wire.Success
	}
	return 0, wire.InvalidField
}

func (c *controller) setFeature(command *wire.Command) (uint64, wire.Status) {
	const save = 1 << 31
	id, value := byte(command.Dword(10)), command.Dword(11)
	switch old, status := c.feature(id); {
	case status != wire.Success:
		return 0, status
	case command.Dword(10)&save != 0:
		return 0, wire.NotSaveable
	case id == wire.FeatureKeepAlive:
		c.keepAlive = time.Duration(value) * time.Millisecond
	case id == wire.FeatureEvents:
		c.features[id] = value
		c.events.enable(value)
	case id == wire.FeatureQueues && max(value>>16, value&0xffff) == 0xffff:
		return 0, wire.InvalidField
	case id == wire.FeatureQueues:
		granted, ok := c.grant(int(value&0xffff) + 1)
		if !ok {
			return 0, wire.OutOfSequence
		}
		c.features[id] = queueCounts(granted)
	case uint64(value) != old:
		return 0, wire.NotChangeable
	}
	return c.feature(id)
}
