package scsi

import (
	"encoding/binary"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// copying is an EXTENDED COPY under way.
type copying struct {
	copyList
	own  *medium // the medium of the unit that received the command
	done uint64  // the segments that are complete
	at   int64   // the bytes of the next segment that are copied
	n    int64   // bytes of the piece
	sum  int64   // bytes copied in all
}

func decodeExtendedCopy(u *Unit, c *Command, _ uint64) *Sense {
	n := binary.BigEndian.Uint32(c.cdb[10:])
	if n == 0 {
		return nil
	}
	if n < copyHeader || n > copyHeader+2*maxCopyList {
		return sense(IllegalRequest, ParameterListLength)
	}
	c.Direction, c.Transfer = DataOut, int64(n)
	return nil
}

func executeExtendedCopy(u *Unit, c *Command) verdict {
	if c.Transfer == 0 {
		return done
	}
	l, s := u.parseCopy(c.Nexus, c.parameters())
	if s != nil {
		return c.fail(s)
	}
	job := &copying{copyList: *l, own: c.medium}
	if !c.Nexus.copies.begin(job) {
		return c.fail(sense(IllegalRequest, OperationInProgress))
	}
	c.copying = job
	if s := job.acquire(c.Nexus); s != nil {
		return c.fail(s)
	}
	switch {
	case c.aborted(): // the paths may belong to the initiator's next session
		return done
	case job.early():
		c.Status = Busy
		return done
	}
	c.next = copyNext
	if !u.copyRoom.acquire(c) {
		return wait
	}
	return copyNext(u, c)
}

// acquire makes the copy a user of the media, if the initiator may use them.
func (j *copying) acquire(n *Nexus) *Sense {
	for i := range j.ends {
		if !j.ends[i].acquire(n) {
			return sense(CopyAborted, CopyUnitUnreachable)
		}
	}
	for i := range j.segments {
		s := &j.segments[i]
		if !s.allowed() {
			return sense(CopyAborted, CopyUnitUnreachable)
		}
		if why := s.to.unit.writable(); why != nil {
			return why
		}
	}
	return nil
}

// acquire counts the copy as a command of the initiator's nexus at this end's unit. Aborting that nexus's commands then
// aborts the copy too, and waits for it.
func (e *end) acquire(n *Nexus) bool {
	m, path := e.unit.medium.Load(), e.unit.pathOf(n)
	if m == nil || path == nil || !m.acquire() {
		return false
	}
	e.medium, e.path, e.epoch = m, path, path.join()
	return true
}

// pathOf returns this unit's nexus with the same initiator and port as n, which may belong to another unit of the
// target. It returns nil if there is none.
func (u *Unit) pathOf(n *Nexus) *Nexus {
	if n.unit == u {
		return n
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	i := slices.IndexFunc(u.nexuses, func(p *Nexus) bool { return p.initiator == n.initiator && p.port == n.port })
	if i < 0 {
		return nil
	}
	return u.nexuses[i]
}

// early reports whether one of the copy's nexuses still waits for the commands of its predecessor.
func (j *copying) early() bool {
	return slices.ContainsFunc(j.ends, func(e end) bool { return e.path.gate.closed() })
}

// allowed says whether reservations let the initiator copy a segment.
func (s *segment) allowed() bool { return s.from.path.may(accessRead) && s.to.path.may(accessWrite) }

// stopped says why the copy must not go on with its segment.
func (j *copying) stopped() *Sense {
	over := func(e end) bool { return e.path.epoch.Load() != e.epoch }
	if slices.ContainsFunc(j.ends, over) || !j.segments[j.done].allowed() {
		return sense(CopyAborted, CopyUnitUnreachable)
	}
	return nil
}

// release undoes acquire, and keeps the result of the copy.
func (j *copying) release(c *Command) {
	c.Nexus.copies.end(j, int(j.done) == len(j.segments))
	for i := range j.ends {
		if e := &j.ends[i]; e.medium != nil {
			e.medium.release()
			e.path.exit(e.epoch)
		}
	}
	c.medium = j.own
}

// copyNext copies the next piece. It locks the source blocks while it reads them, and then the target blocks while it
// writes them. COMPARE AND WRITE and similar commands thus stay atomic against a copy, and wait for one piece at most.
func copyNext(u *Unit, c *Command) verdict {
	j := c.copying
	for int(j.done) < len(j.segments) && j.at == j.bytes() {
		j.done, j.at = j.done+1, 0
	}
	if int(j.done) == len(j.segments) {
		return done
	}
	s := &j.segments[j.done]
	j.n = min(j.bytes()-j.at, scratchSize)
	c.next = copyRead
	if !s.from.unit.lockBytes(c, j.offset(s.source), j.n) {
		return wait
	}
	return copyRead(u, c)
}

func (j *copying) bytes() int64 {
	s := &j.segments[j.done]
	return int64(s.count) * s.from.unit.blockSize
}

// offset is where the piece begins at one end. If source and target overlap, the pieces are copied
// from the last to the first where necessary.
func (j *copying) offset(lba uint64) int64 {
	s := &j.segments[j.done]
	at := j.at
	if s.from.unit == s.to.unit && s.target > s.source && s.target < s.source+s.count {
		at = j.bytes() - j.at - j.n
	}
	return int64(lba)*s.from.unit.blockSize + at
}

func (u *Unit) lockBytes(c *Command, off, n int64) bool {
	return u.lock(c, uint64(off/u.blockSize), uint64((off+n)/u.blockSize), false)
}

func copyRead(_ *Unit, c *Command) verdict {
	j := c.copying
	s := &j.segments[j.done]
	c.medium = s.from.medium
	return c.want(backend.OpRead, j.offset(s.source), j.n, c.scratch[:j.n], copyHasRead)
}

func copyHasRead(u *Unit, c *Command) verdict {
	if s := c.outcome(); s != nil {
		return c.fail(s.copied())
	}
	j := c.copying
	s := &j.segments[j.done]
	c.blocks.release()
	c.next = copyWrite
	if !s.to.unit.lockBytes(c, j.offset(s.target), j.n) {
		return wait
	}
	return copyWrite(u, c)
}

// copyWrite writes the piece, or zeroes its range if the source is a hole, so that holes are preserved.
func copyWrite(_ *Unit, c *Command) verdict {
	j := c.copying
	s := &j.segments[j.done]
	c.medium = s.to.medium
	c.flags = s.to.unit.writeFlags(false)
	if c.request.Hole {
		return c.want(backend.OpZero, j.offset(s.target), j.n, nil, copyHasWritten)
	}
	return c.want(backend.OpWrite, j.offset(s.target), j.n, c.scratch[:j.n], copyHasWritten)
}

func copyHasWritten(u *Unit, c *Command) verdict {
	if s := c.outcome(); s != nil {
		return c.fail(s.copied())
	}
	j := c.copying
	c.blocks.release()
	j.at += j.n
	j.sum += j.n
	return copyNext(u, c)
}

// copied converts the sense data of a failed request into that of the copy. NOT READY is kept, because another path may
// succeed.
func (s *Sense) copied() *Sense {
	if s.Key == NotReady {
		return s
	}
	return sense(CopyAborted, s.Code)
}
