package vhost

import (
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/vhost/internal/guest"
	"github.com/opencurve/curve-nbd/vhost/internal/wire"
)

// maxConfig is the most that a client may read of the configuration space.
const maxConfig = 256

// answer does what a message asks for. It returns the reply, which has no body if the message needs none.
func (c *conn) answer(m *wire.Message) (reply wire.Message, err error) {
	d := &c.device
	switch m.Kind {
	case wire.GetFeatures:
		reply.Body = wire.Body(d.disk.features(c.socket.server.gateway.Traits()))
	case wire.GetProtocolFeatures:
		offered := uint64(protocolFeatures)
		if c.offersSlots() {
			offered |= wire.ProtocolMemSlots
		}
		reply.Body = wire.Body(offered)
	case wire.GetMaxMemSlots:
		reply.Body = wire.Body(uint64(guest.MaxRegions))
	case wire.GetQueueNum:
		reply.Body = wire.Body(uint64(maxQueues))
	case wire.SetProtocolFeatures:
		c.protocol, err = wire.Decode[uint64](m.Body)
	case wire.SetDeviceStateFD: // a stopped disk has no state beyond its rings, so closing the descriptor ends the transfer
		reply.Body = wire.Body(uint64(wire.NoStateFile))
	case wire.CheckDeviceState:
		reply.Body = wire.Body(uint64(0))
	case wire.SetOwner, wire.SetLogFD, wire.SetConfig: // nothing here depends on them
	case wire.ResetOwner:
		d.stopAll()
	case wire.SetFeatures:
		err = with(m, d.setFeatures)
	case wire.GetConfig:
		err = with(m, func(asked wire.ConfigRange) (err error) {
			reply.Body, err = c.config(asked)
			return err
		})
	case wire.SetBackendReqFD:
		err = replaceSignal(d, &c.growth.channel, m)
	case wire.SetMemTable, wire.AddMemReg, wire.RemMemReg:
		err = c.changeMemory(m)
	case wire.SetLogBase:
		err = withFile(m, func(l wire.Log, fd int) error {
			reply.Body = c.logReply(m, l)
			return d.change(func() error { return d.memory.SetLog(l, fd) })
		})
	case wire.GetInflightFD:
		c.growth.hasNewArea = true
		return newInflight(m)
	case wire.SetInflightFD:
		if err = withFile(m, d.setInflight); err == nil {
			err = c.recoverMemory()
		}
	case wire.SetVringNum, wire.SetVringBase, wire.GetVringBase, wire.SetVringEnable:
		err = with(m, func(state wire.VringState) (err error) {
			reply.Body, err = c.setVringState(m.Kind, state)
			return err
		})
	case wire.SetVringAddr:
		err = with(m, d.setVringAddr)
	case wire.SetVringKick, wire.SetVringCall, wire.SetVringErr:
		err = with(m, func(which wire.VringFile) error { return c.setVringFile(m, which) })
	default:
		err = errors.New("this gateway does not know it: use the socket for a vhost-user-blk device, without an IOMMU or post-copy migration")
	}
	return reply, err
}

// logReply returns the reply to SetLogBase. QEMU takes any, but rust-vmm's client reads a fixed length: an
// acknowledgement before its version 0.16, and the description since. cloud-hypervisor moved to that version in v52,
// which is also its first to accept ProtocolDeviceState.
func (c *conn) logReply(m *wire.Message, l wire.Log) []byte {
	if m.Flags&wire.FlagNeedReply != 0 && c.protocol&wire.ProtocolDeviceState == 0 {
		return wire.Body(uint64(0))
	}
	return wire.Body(l)
}

// with calls do with the decoded body of a message.
func with[T any](m *wire.Message, do func(T) error) error {
	body, err := wire.Decode[T](m.Body)
	if err != nil {
		return err
	}
	return do(body)
}

// withFile also gives do the message's one file descriptor, which do must not keep.
func withFile[T any](m *wire.Message, do func(T, int) error) error {
	if len(m.Files) != 1 {
		return fmt.Errorf("it has %d file descriptors instead of one", len(m.Files))
	}
	return with(m, func(body T) error { return do(body, m.Files[0]) })
}

func (d *device) setFeatures(features uint64) error {
	if features&(wire.FeaturePackedRing|wire.FeatureIOMMU) != 0 {
		return errors.New("it asks for packed rings or an IOMMU: turn packed and iommu_platform off for this disk")
	}
	return d.change(func() error {
		d.features, d.memory.Logging = features, features&wire.FeatureLogAll != 0
		return nil
	})
}

func newInflight(m *wire.Message) (reply wire.Message, err error) {
	err = with(m, func(asked wire.Inflight) error {
		fd, made, err := guest.CreateInflight(asked)
		if err == nil {
			reply.Files, reply.Body = []int{fd}, make([]byte, len(m.Body)) // with the client's own padding
			copy(reply.Body, wire.Body(made))
		}
		return err
	})
	return reply, err
}

// setVringState serves the messages with one number about a queue. A size and a base count from the queue's next start.
func (c *conn) setVringState(kind wire.Kind, state wire.VringState) (reply []byte, err error) {
	d := &c.device
	s, err := d.slot(state.Index)
	if err != nil {
		return nil, err
	}
	switch kind {
	case wire.SetVringNum:
		s.size = state.Number
	case wire.SetVringBase:
		s.base = uint16(state.Number)
	case wire.GetVringBase:
		if s.size == 0 && !c.setup.has(wire.SetOwner) {
			// QEMU has missed the reconnect, and asks about a queue of the previous gateway. After an empty reply, it
			// reads the position from the ring itself.
			return []byte{}, nil
		}
		d.stop(s)
		c.growth.hasPaused, c.growth.hasNewArea = true, false
		return wire.Body(wire.VringState{Index: state.Index, Number: uint32(s.base)}), nil
	case wire.SetVringEnable:
		d.setEnabled(s, state.Number != 0, !c.hypervisor().isQEMU) // a backlog would only prolong the pause of QEMU's guest
	}
	return nil, nil
}

// setVringAddr changes only the logging of a queue that runs.
func (d *device) setVringAddr(address wire.VringAddr) error {
	s, err := d.slot(address.Index)
	if err != nil {
		return err
	}
	return d.change(func() error {
		s.address = address
		if s.running != nil {
			s.running.ring.Address.Flags, s.running.ring.Address.Log = address.Flags, address.Log
		}
		return nil
	})
}

func (c *conn) setVringFile(m *wire.Message, which wire.VringFile) error {
	d := &c.device
	s, err := d.slot(uint32(which.Index))
	switch {
	case err != nil:
		return err
	case m.Kind == wire.SetVringCall:
		return replaceSignal(d, &s.signals.call, m)
	case m.Kind == wire.SetVringErr:
		return replaceSignal(d, &s.signals.err, m)
	}
	fd, err := m.TakeFile()
	if err != nil {
		return fmt.Errorf("%w: the gateway does not poll a queue without an eventfd", err)
	}
	d.stop(s)
	c.noteStart(s.base)
	kick, err := guest.NewKick(fd, d.memory.Quota)
	if err == nil {
		err = d.start(int(which.Index), s, kick, c.pid)
	}
	if errors.Is(err, guest.ErrUnshared) && len(c.regions) == 0 {
		return c.whyNoMemory()
	}
	c.growth.announced.Store(0)
	if err == nil {
		c.socket.clearProblem()
	}
	return err
}

// replaceSignal replaces a signal by the descriptor of a message. A message without a descriptor only removes the
// signal.
func replaceSignal(d *device, place *atomic.Pointer[guest.Signal], m *wire.Message) error {
	var next *guest.Signal
	if len(m.Files) > 0 {
		fd, err := m.TakeFile()
		if err == nil {
			next, err = guest.NewSignal(fd, d.memory.Quota)
		}
		if err != nil {
			return err
		}
	}
	return d.change(func() error {
		place.Swap(next).Close()
		if m.Kind == wire.SetVringCall && d.isRunning() { // the client may have missed a notification on the old descriptor
			next.Raise()
		}
		return nil
	})
}
