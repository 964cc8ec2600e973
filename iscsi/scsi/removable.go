package scsi

import (
	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/volume"
)

// Initiators eject and load the medium of a removable unit with START STOP UNIT, and keep it
// in with PREVENT ALLOW MEDIUM REMOVAL. An ejected volume is flushed, and no command reaches
// it until it is loaded again. Only this Unit knows that it is ejected: nothing is stored.

// Bits of byte 4 of START STOP UNIT.
const (
	startUnit      = 0x01
	loadEject      = 0x02
	noFlush        = 0x04
	powerCondition = 0xf0 // not supported; if set, the other bits are ignored
)

// noMedium is the sense data for commands that need the medium while it is ejected, else nil.
func (u *Unit) noMedium() *Sense {
	if u.ejected.Load() {
		return sense(NotReady, MediumNotPresent)
	}
	return nil
}

func decodeStartStop(u *Unit, c *Command, _ uint64) *Sense {
	if c.cdb[4]&loadEject != 0 && !u.removable {
		return badCDB(4, 1)
	}
	return nil
}

// executeStartStop flushes instead of stopping the unit, which other initiators use too.
func executeStartStop(u *Unit, c *Command) verdict {
	how := c.cdb[4]
	if how&(loadEject|powerCondition) == loadEject {
		if how&startUnit != 0 {
			return u.load(c)
		}
		return u.eject(c)
	}
	if s := u.noMedium(); s != nil {
		return c.fail(s)
	}
	if how&(startUnit|noFlush) != 0 {
		return done
	}
	return executeFlush(u, c)
}

// executePrevent notes whether the nexus prevents that the medium is ejected.
func executePrevent(u *Unit, c *Command) verdict {
	if u.removable {
		u.mu.Lock()
		defer u.mu.Unlock()
		c.Nexus.prevents = c.cdb[4]&1 != 0
	}
	return done
}

// prevented returns why the medium must not be ejected or loaded, or nil if it may. The caller holds u.mu.
func (u *Unit) prevented() *Sense {
	for _, n := range u.nexuses {
		if n.prevents {
			return sense(IllegalRequest, RemovalPrevented)
		}
	}
	return nil
}

// load undoes eject, and notifies all other nexuses.
func (u *Unit) load(c *Command) verdict {
	u.mu.Lock()
	defer u.mu.Unlock()
	switch {
	case u.ejecting:
		return u.afterEject(c)
	case !u.ejected.Load():
		return done
	}
	if s := u.prevented(); s != nil {
		return c.fail(s)
	}
	u.ejected.Store(false)
	u.notifyLocked(c.Nexus, MediumChanged)
	return done
}

// eject completes when earlier commands have, and what they wrote is flushed.
func (u *Unit) eject(c *Command) verdict {
	u.mu.Lock()
	defer u.mu.Unlock()
	switch {
	case u.ejecting:
		return u.afterEject(c)
	case u.ejected.Load():
		return done
	}
	if s := u.prevented(); s != nil {
		return c.fail(s)
	}
	u.ejected.Store(true)
	if s := u.sanitize.sense(); s != nil { // a SANITIZE has begun since the command was planned
		u.ejected.Store(false)
		return c.fail(s)
	}
	u.ejecting = true
	c.inline = false
	u.background.Go(func() {
		s := u.flushEjected(c)
		u.endEject(s == nil)
		if s != nil {
			c.fail(s)
		}
		u.complete(c)
	})
	return wait
}

// afterEject starts the command again when the EJECT under way is over. With u.mu held.
func (u *Unit) afterEject(c *Command) verdict {
	c.inline = false
	c.next = executeStartStop
	u.movers = append(u.movers, c)
	return wait
}

func (u *Unit) endEject(out bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.ejecting = false
	u.ejected.Store(out)
	for _, c := range u.movers {
		c.resume()
	}
	u.movers = nil
}

// flushEjected waits for earlier commands and flushes. It goes on if the EJECT is aborted, as the
// medium is out already.
func (u *Unit) flushEjected(c *Command) *Sense {
	if err := u.quiesce(); err != nil {
		return standby()
	}
	flushed := make(waits.Done[volume.Request], 1)
	r := volume.Request{Op: backend.OpFlush, Done: flushed}
	c.medium.Submit(&r)
	<-flushed
	if r.Err != nil {
		return c.failure(r.Op, r.Err)
	}
	return nil
}
