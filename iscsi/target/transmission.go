package target

import (
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/gateway/stream"
	"github.com/opencurve/curve-nbd/iscsi"
)

// bufferedData is the longest data segment that is copied from the read buffer. Longer ones
// are read into the memory of their command.
const bufferedData = 16 << 10

// pdu is a received PDU. Its header and data are valid until the next read.
type pdu struct {
	bhs *iscsi.BHS
	ahs []byte
	// size is the length of the data segment. A segment of up to bufferedData is in data, with its digest checked. A
	// longer one has yet to be read from the socket.
	size int
	data []byte
}

func (p *pdu) buffered() bool { return p.size <= bufferedData }

var (
	errHeaderDigest = errors.New("header digest is wrong")
	errDataDigest   = errors.New("data digest is wrong")
)

// transmit serves PDUs until the initiator leaves or the server drains.
//
// It serves all PDUs in the buffer, and then sends their answers together. It always sends the pending answers before it
// blocks on the socket.
func (s *session) transmit() error {
	c := s.conn
	for {
		c.heard.Store(s.conn.Clock())
		served, err := s.serveBuffered()
		if err == nil && served > 1 {
			// An initiator with a full queue has probably sent more meanwhile.
			if err = c.In.More(); err == nil {
				c.heard.Store(s.conn.Clock())
				continue
			}
			if err == stream.ErrNothingYet {
				err = nil
			}
		}
		if sendErr := s.flush(); err == nil {
			err = sendErr
		}
		c.In.NoteBatch(served, s.writer.Busy())
		if err == nil {
			err = c.In.Fill(len(c.In.Bytes()) > 0)
		}
		switch {
		case err == nil:
		case err == stream.ErrDraining:
			return nil
		default:
			return err
		}
	}
}

// serveBuffered serves the complete PDUs in the read buffer.
func (s *session) serveBuffered() (served int, err error) {
	for {
		if s.wasReset.Load() {
			return served, stream.ErrDraining
		}
		p, complete, err := s.next()
		if err != nil || !complete {
			return served, err
		}
		if err := s.serve(&p); err != nil {
			return served, err
		}
		served++
	}
}

// next takes the next PDU from the input. If its headers, or a data segment of up to bufferedData, have not fully
// arrived, next takes nothing and complete is false.
func (s *session) next() (p pdu, complete bool, err error) {
	b := s.conn.In.Bytes()
	if len(b) < iscsi.BHSSize {
		return p, false, nil
	}
	p.bhs = (*iscsi.BHS)(b[:iscsi.BHSSize])
	p.size = p.bhs.DataLength()
	ahs := p.bhs.AHSLength()
	if p.size > s.limits.MaxDataSegment || ahs > s.limits.MaxAHS {
		// The lengths are invalid, so the start of the next PDU is unknown.
		return p, false, p.bhs.CheckLengths(s.limits)
	}
	size := s.digests.headerSize() + ahs
	if p.buffered() {
		size = s.digests.frameSize(p.size) + ahs
	}
	if len(b) < size {
		return p, false, nil
	}
	p.ahs = b[iscsi.BHSSize : iscsi.BHSSize+ahs]
	at := iscsi.BHSSize + ahs
	if s.digests.header {
		if iscsi.GetDigest(b[at:]) != iscsi.HeaderDigest(p.bhs, p.ahs) {
			return p, false, errHeaderDigest
		}
		at += iscsi.DigestSize
	}
	if p.buffered() && p.size > 0 {
		padded := b[at : at+iscsi.Padded(p.size)]
		if s.digests.data && iscsi.GetDigest(b[at+len(padded):]) != iscsi.DataDigestOf(padded) {
			return p, false, errDataDigest
		}
		p.data = padded[:p.size]
	}
	s.conn.In.Skip(size)
	return p, true, nil
}

// skip discards a data segment that has yet to be read from the socket.
func (s *session) skip(p *pdu) error {
	if p.buffered() {
		return nil
	}
	if err := s.flush(); err != nil {
		return err
	}
	n := iscsi.Padded(p.size)
	if s.digests.data {
		n += iscsi.DigestSize
	}
	return s.conn.In.Discard(int64(n))
}

// receive reads a data segment from the socket into slices, starting at off. It discards what does not fit.
func (s *session) receive(p *pdu, slices [][]byte, off int64) error {
	in := s.conn.In
	if p.size > len(in.Bytes()) {
		if err := s.flush(); err != nil {
			return err
		}
	}
	crc, left := uint32(0), int64(p.size)
	var err error
	each(slices, off, left, func(b []byte) {
		if err == nil {
			err = in.ReadFull(b)
		}
		if s.digests.data {
			crc = iscsi.DataDigestAdd(crc, b, -1)
		}
		left -= int64(len(b))
	})
	if err != nil {
		return err
	}
	for left > 0 {
		b := in.Bytes()
		b = b[:min(int64(len(b)), left)]
		if len(b) == 0 {
			if err := in.Need(1); err != nil {
				return err
			}
			continue
		}
		crc = iscsi.DataDigestAdd(crc, b, -1)
		in.Skip(len(b))
		left -= int64(len(b))
	}
	return s.endOfData(p.size, crc)
}

// endOfData takes the padding and the digest that end a data segment.
func (s *session) endOfData(size int, crc uint32) error {
	in, pad := s.conn.In, iscsi.Padded(size)-size
	n := pad
	if s.digests.data {
		n += iscsi.DigestSize
	}
	if n == 0 {
		return nil
	}
	if err := in.Need(n); err != nil {
		return err
	}
	b := in.Bytes()[:n]
	in.Skip(n)
	if s.digests.data && iscsi.GetDigest(b[pad:]) != iscsi.DataDigestAdd(crc, b[:pad], -1) {
		return errDataDigest
	}
	return nil
}

// place copies data that was buffered into slices, from off on.
func place(p *pdu, slices [][]byte, off int64) {
	data := p.data
	each(slices, off, int64(len(data)), func(b []byte) { data = data[copy(b, data):] })
}

// serve answers one PDU, or starts its work. An error ends the connection.
func (s *session) serve(p *pdu) error {
	op := p.bhs.Opcode()
	s.conn.In.Bulk = !p.buffered()
	if op == iscsi.OpScsiCommand && !s.discovery {
		return s.scsiCommand(p)
	}
	if op == iscsi.OpDataOut && !s.discovery {
		return s.dataOut(p)
	}
	if err := p.bhs.Check(s.limits); err != nil {
		return s.refuse(p, err)
	}
	switch op {
	case iscsi.OpNopOut:
		return s.nopOut(p)
	case iscsi.OpTextRequest:
		return s.textRequest(p)
	case iscsi.OpLogoutRequest:
		return s.logoutRequest(p)
	case iscsi.OpTaskRequest:
		if !s.discovery {
			return s.taskRequest(p)
		}
	case iscsi.OpSnack: // 11.16: none at ErrorRecoveryLevel 0
		return s.reject(p, iscsi.RejectSnack)
	case iscsi.OpLoginRequest:
		return s.reject(p, iscsi.RejectProtocolError)
	}
	return s.reject(p, iscsi.RejectCommandNotSupported)
}

// inOrder reports whether a request is the next one in the command window (4.2.2.1). If so, the caller either calls
// enterWindow or rejects it (7.3). A duplicate, or a request beyond the window, must be dropped. A request that leaves a
// gap is an error, because the session has no other connection that could fill the gap.
func (s *session) inOrder(cmdSN uint32, immediate bool) (due bool, err error) {
	if immediate {
		return true, nil
	}
	next := s.expCmdSN.Load()
	if cmdSN == next && !iscsi.SNBefore(s.sender.maxCmdSN.Load(), cmdSN) {
		return true, nil
	}
	if iscsi.SNBefore(cmdSN, next) || iscsi.SNBefore(s.sender.maxCmdSN.Load(), cmdSN) {
		s.server.log.Debug("request outside of the command window", "initiator", s.initiator, "cmdsn", cmdSN, "expected", next)
		return false, nil
	}
	return false, fmt.Errorf("CmdSN %d where %d is next", cmdSN, next)
}

// enterWindow counts a request that is due, in the command window or among the immediate requests. It returns false if
// there are too many immediate ones.
func (s *session) enterWindow(immediate bool) bool {
	if immediate {
		return s.countImmediate()
	}
	s.expCmdSN.Add(1)
	return true
}

// maxImmediate bounds the immediate commands under way, which the command window does not limit.
const maxImmediate = 64

// countImmediate counts an immediate request; false if there are too many.
func (s *session) countImmediate() bool {
	if s.immediates.Add(1) > maxImmediate {
		s.immediates.Add(-1)
		return false
	}
	return true
}
