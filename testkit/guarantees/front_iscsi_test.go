package guarantees

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/iscsi"
	"github.com/opencurve/curve-nbd/iscsi/iscsitest"
	iscsitarget "github.com/opencurve/curve-nbd/iscsi/target"
)

func installISCSI(m *machine) server {
	return &targetServer{m: m, shared: m.kind == onCluster, prefix: "iqn.2026-12.io.curve:", login: loginISCSI, newPortal: func(s *targetServer, records backend.RecordStore, cluster string) portal {
		return iscsitarget.NewServer(m.gateway, s.targets, iscsitarget.Options{
			PortalGroup: m.portalGroup, Records: records, Cluster: cluster, Mesh: s.mesh, Shared: s.shared, KeepAlive: time.Hour, Logger: m.logger(),
		})
	}}
}

// These are operation codes and sense keys of SCSI.
const (
	scsiRead10, scsiWrite10       = 0x28, 0x2a
	senseNotReady, senseAttention = 2, 6
)

var errAttention = errors.New("unit attention")

// iscsiSession keeps the default parameters, under which a block fits into one PDU.
type iscsiSession struct {
	conn  net.Conn
	cmdSN uint32
}

func loginISCSI(address, target, initiator string) (session, error) {
	conn, err := dialPortal(address)
	if err != nil {
		return nil, err
	}
	s := &iscsiSession{conn: conn}
	text := iscsi.AppendText(nil, iscsi.Pair{Key: "InitiatorName", Value: initiator}, iscsi.Pair{Key: "TargetName", Value: target})
	login := iscsi.LoginRequest{Transit: true, Current: iscsi.StageOperational, Next: iscsi.StageFullFeature, DataLength: len(text), ISID: iscsi.ISID{0x80}}
	if err := s.send(&login, text); err != nil {
		return nil, err
	}
	var answer iscsi.LoginResponse
	header, _, err := s.receive()
	if err = cmp.Or(err, answer.Decode(&header)); err == nil && (answer.Status != 0 || !answer.Transit) {
		err = fmt.Errorf("the login is answered with %+v", answer)
	}
	return s, err
}

func (s *iscsiSession) close() { s.conn.Close() }

func (s *iscsiSession) logout() {
	request := iscsi.LogoutRequest{Immediate: true, InitiatorTaskTag: s.cmdSN, CmdSN: s.cmdSN}
	for err := s.send(&request, nil); err == nil; { // the target closes the connection after its answer
		_, _, err = s.receive()
	}
}

func (s *iscsiSession) send(pdu any, data []byte) error {
	frame := make([]byte, iscsi.BHSSize+iscsi.Padded(len(data)))
	iscsitest.Encode(pdu, (*iscsi.BHS)(frame))
	copy(frame[iscsi.BHSSize:], data)
	return errorOf(s.conn.Write(frame))
}

func (s *iscsiSession) receive() (header iscsi.BHS, data []byte, err error) {
	if _, err := io.ReadFull(s.conn, header[:]); err != nil {
		return header, nil, err
	}
	data = make([]byte, iscsi.Padded(header.DataLength()))
	return header, data[:header.DataLength()], errorOf(io.ReadFull(s.conn, data))
}

func (s *iscsiSession) read(p []byte, off int64) error  { return s.do(scsiRead10, off, nil, p) }
func (s *iscsiSession) write(p []byte, off int64) error { return s.do(scsiWrite10, off, p, nil) }

// do repeats a command after a unit attention, as every initiator does.
func (s *iscsiSession) do(operation byte, off int64, out, in []byte) error {
	length := uint32(len(out) + len(in))
	c := iscsi.ScsiCommand{Final: true, Read: in != nil, Write: out != nil, DataLength: len(out), ExpectedDataLength: length, CDB: [16]byte{operation}}
	binary.BigEndian.PutUint32(c.CDB[2:], uint32(off/512))
	binary.BigEndian.PutUint16(c.CDB[7:], uint16(length/512))
	for {
		c.CmdSN, c.InitiatorTaskTag = s.cmdSN, s.cmdSN
		s.cmdSN++
		if err := s.send(&c, out); err != nil {
			return err
		}
		if err := s.awaitStatus(in); !errors.Is(err, errAttention) {
			return err
		}
	}
}

func (s *iscsiSession) awaitStatus(in []byte) error {
	for {
		switch header, data, err := s.receive(); {
		case err != nil:
			return err
		case header.Opcode() == iscsi.OpNopIn:
			if err := s.answerPing(&header); err != nil {
				return err
			}
		case header.Opcode() == iscsi.OpDataIn:
			var part iscsi.DataIn
			err := iscsitest.Decode(&part, &header)
			copy(in[part.BufferOffset:], data)
			if err != nil || part.HasStatus {
				return err
			}
		case header.Opcode() == iscsi.OpScsiResponse:
			var response iscsi.ScsiResponse
			if err := iscsitest.Decode(&response, &header); err != nil || response.Status == 0 {
				return err
			}
			return senseError(response.Status, data)
		}
	}
}

func (s *iscsiSession) answerPing(header *iscsi.BHS) error {
	var ping iscsi.NopIn
	if err := iscsitest.Decode(&ping, header); err != nil || ping.TargetTransferTag == iscsi.ReservedTag {
		return err
	}
	answer := iscsi.NopOut{Immediate: true, LUN: ping.LUN, InitiatorTaskTag: iscsi.ReservedTag, TargetTransferTag: ping.TargetTransferTag, CmdSN: s.cmdSN}
	return s.send(&answer, nil)
}

// senseError reads sense data in the fixed format, which follow their length of two bytes.
func senseError(status uint8, data []byte) error {
	const keyAt = 4
	switch {
	case len(data) <= keyAt:
		return fmt.Errorf("status %#x without sense data", status)
	case data[keyAt]&0xf == senseAttention:
		return errAttention
	case data[keyAt]&0xf == senseNotReady:
		return errStandby
	}
	return fmt.Errorf("%w with sense data %x", errRefused, data[2:])
}
