package scsi

import (
	"errors"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/volume"
)

// A SANITIZE goes over the medium piece by piece, so that it loads the gateway no more than
// one slow client does.
const (
	sanitizePiece = 1 << 20 // written
	erasePiece    = 64 << 20
	// defaultSanitizeRate is about that of a disk.
	defaultSanitizeRate = 128 << 20
)

// errCutShort ends a SANITIZE whose unit was closed or has lost its medium.
var errCutShort = errors.New("sanitize was cut short")

// sanitizing is a SANITIZE under way.
type sanitizing struct {
	sanitation
	unit    *Unit
	medium  *medium
	command *Command // the command that waits for the end, or nil
	request volume.Request
	ended   chan struct{} // a token for each request that is complete
	began   time.Time
	written int64 // bytes written since began
	timer   *time.Timer
}

// RequestDone implements volume.Completer.
func (s *sanitizing) RequestDone(*volume.Request) { s.ended <- struct{}{} }

// runSanitize runs a SANITIZE and completes its command: at once if it is immediate, else at the
// end. When the command is aborted the SANITIZE goes on.
func (u *Unit) runSanitize(c *Command, what sanitation) {
	s := &sanitizing{sanitation: what, unit: u, medium: c.medium, command: c, ended: make(chan struct{}, 1)}
	if !s.medium.acquire() {
		u.endSanitize()
		s.complete(standby())
		return
	}
	if err := u.markSanitize(what.mark); err != nil {
		u.endSanitize()
		s.medium.release()
		s.complete(sense(HardwareError, InternalTargetFailure))
		return
	}
	if s.immediate {
		s.complete(nil)
	}
	err := s.run()
	if err == nil {
		err = u.markSanitize(sanitizeNone)
	}
	s.medium.failed(err)
	gone := s.medium.gone.Load()
	u.endSanitize()
	s.medium.release()
	switch {
	case err == nil:
		s.complete(nil)
	case gone:
		s.complete(standby())
	default:
		s.complete(sense(MediumError, SanitizeFailed))
	}
}

// complete ends the command, if one still waits.
func (s *sanitizing) complete(why *Sense) {
	if s.command == nil {
		return
	}
	if why != nil {
		s.command.fail(why)
	}
	s.unit.complete(s.command)
	s.command = nil
}

func (s *sanitizing) run() error {
	if err := s.unit.quiesce(); err != nil {
		return err
	}
	size := s.unit.wholeBlocks(s.medium.Info().Size)
	s.began = time.Now()
	s.timer = time.NewTimer(0)
	defer s.timer.Stop()
	var err error
	if s.pattern == nil {
		err = s.sweep(backend.OpTrim, size, erasePiece, nil, 0)
	} else {
		data := make([]byte, sanitizePiece)
		for pass := int64(0); pass < s.passes && err == nil; pass++ {
			s.fillPass(pass, data)
			err = s.sweep(backend.OpWrite, size, sanitizePiece, data, pass)
		}
	}
	if err == nil {
		err = s.do(backend.OpFlush, 0, 0, nil)
	}
	return err
}

// quiesce waits for the commands that have locked blocks. Later ones see, once they have their
// lock, that the unit is being sanitized or its medium ejected.
func (u *Unit) quiesce() error {
	done := make(waits.Done[Command], 1)
	b := &Command{Nexus: &Nexus{unit: u}, Done: done}
	b.unit, b.op, b.count = u, &barrier, uint64(u.size.Load()/u.blockSize)
	if !u.Execute(b) {
		<-done
	}
	if b.Status != Good {
		return errCutShort
	}
	return nil
}

// barrier locks every block, and does nothing.
var barrier = operation{name: "SANITIZE", size: 10, ready: true, empty: true, duringSanitize: true, lock: lockExclusive, execute: executeNothing}

// sweep goes over the medium once.
func (s *sanitizing) sweep(op backend.OpKind, size, piece int64, data []byte, pass int64) error {
	for off := int64(0); off < size; off += piece {
		n := min(piece, size-off)
		if data != nil {
			data = data[:n]
		}
		if err := s.do(op, off, n, data); err != nil {
			return err
		}
		done := float64(pass*size+off+n) / float64(s.passes*size)
		s.unit.sanitize.progress.Store(min(uint32(done*65536), 65535))
		if data != nil {
			s.written += n
			s.pace()
		}
	}
	return nil
}

// do runs one request.
func (s *sanitizing) do(op backend.OpKind, off, n int64, data []byte) error {
	s.completeAborted()
	if s.medium.gone.Load() || s.unit.ctx.Err() != nil {
		return errCutShort
	}
	r := &s.request
	r.Reset()
	r.Op, r.Off, r.Len, r.Data, r.Done = op, off, n, data, s
	s.medium.Submit(r)
	<-s.ended
	return r.Err
}

// pace waits as long as the rate requires.
func (s *sanitizing) pace() {
	due := s.began.Add(time.Duration(float64(s.written) / float64(s.unit.sanitize.rate) * float64(time.Second)))
	for left := time.Until(due); left > 0 && !s.medium.gone.Load(); left = time.Until(due) {
		s.timer.Reset(min(left, paceStep))
		select {
		case <-s.timer.C:
		case <-s.unit.ctx.Done():
			return
		}
		s.completeAborted()
	}
}

// paceStep is how often pace checks whether the SANITIZE must stop or its command was aborted.
const paceStep = 50 * time.Millisecond

// completeAborted completes the command if it is aborted.
func (s *sanitizing) completeAborted() {
	if s.command != nil && s.command.aborted() {
		s.complete(nil)
	}
}
