// Package iscsitest has the initiator's half of the PDU codec, which only tests need. Package iscsi has the target's half.
package iscsitest

import (
	"encoding/binary"
	"fmt"

	"github.com/opencurve/curve-nbd/iscsi"
)

// The flags of RFC 7143 11.
const (
	flagImmediate, flagFinal, flagContinue           = 0x40, 0x80, 0x40
	cmdRead, cmdWrite, cmdAttr                       = 0x40, 0x20, 0x07
	respBidiOver, respBidiUnder, respOver, respUnder = 0x10, 0x08, 0x04, 0x02
	dataAcknowledge, dataStatus                      = 0x40, 0x01
	ahsExtendedCDB, ahsBidiLength                    = 1, 2
)

// Encode writes the header of any PDU, which is a pointer to one of the types of package iscsi.
func Encode(pdu any, to *iscsi.BHS) {
	b := (*header)(to)
	switch p := pdu.(type) {
	case *iscsi.ScsiCommand:
		flags := flagBit(p.Final, flagFinal) | flagBit(p.Read, cmdRead) | flagBit(p.Write, cmdWrite) | byte(p.Attribute)&cmdAttr
		b.start(iscsi.OpScsiCommand, p.Immediate, flags, p.InitiatorTaskTag)
		b[4] = byte(iscsi.Padded(p.AHSLength) / 4)
		b.putDataLength(p.DataLength)
		b.putLUN(p.LUN)
		b.put32(20, p.ExpectedDataLength)
		b.put32(24, p.CmdSN)
		b.put32(28, p.ExpStatSN)
		copy(b[32:], p.CDB[:])
	case *iscsi.NopOut:
		b.start(iscsi.OpNopOut, p.Immediate, flagFinal, p.InitiatorTaskTag)
		b.putDataLength(p.DataLength)
		b.putLUN(p.LUN)
		b.put32(20, p.TargetTransferTag)
		b.put32(24, p.CmdSN)
		b.put32(28, p.ExpStatSN)
	case *iscsi.LogoutRequest:
		b.start(iscsi.OpLogoutRequest, p.Immediate, flagFinal|byte(p.Reason)&0x7f, p.InitiatorTaskTag)
		b.put16(20, p.CID)
		b.put32(24, p.CmdSN)
		b.put32(28, p.ExpStatSN)
	case *iscsi.DataOut:
		b.start(iscsi.OpDataOut, false, flagBit(p.Final, flagFinal), p.InitiatorTaskTag)
		b.putDataLength(p.DataLength)
		b.putLUN(p.LUN)
		b.put32(20, p.TargetTransferTag)
		b.put32(28, p.ExpStatSN)
		b.put32(36, p.DataSN)
		b.put32(40, p.BufferOffset)
	case *iscsi.TaskRequest:
		b.start(iscsi.OpTaskRequest, p.Immediate, flagFinal|byte(p.Function)&0x7f, p.InitiatorTaskTag)
		b.putLUN(p.LUN)
		b.put32(20, p.ReferencedTaskTag)
		b.put32(24, p.CmdSN)
		b.put32(28, p.ExpStatSN)
		b.put32(32, p.RefCmdSN)
		b.put32(36, p.ExpDataSN)
	case *iscsi.TextRequest:
		b.start(iscsi.OpTextRequest, p.Immediate, flagBit(p.Final, flagFinal)|flagBit(p.Continue, flagContinue), p.InitiatorTaskTag)
		b.putDataLength(p.DataLength)
		b.putLUN(p.LUN)
		b.put32(20, p.TargetTransferTag)
		b.put32(24, p.CmdSN)
		b.put32(28, p.ExpStatSN)
	default:
		pdu.(interface{ Encode(*iscsi.BHS) }).Encode(to)
	}
}

// Decode reads the header of any PDU, which is a pointer to one of the types of package iscsi.
func Decode(pdu any, from *iscsi.BHS) error {
	b := (*header)(from)
	var want iscsi.Opcode
	switch p := pdu.(type) {
	case *iscsi.ScsiResponse:
		want = iscsi.OpScsiResponse
		*p = iscsi.ScsiResponse{
			Response: iscsi.ServiceResponse(b[2]), Status: b[3],
			DataLength:       from.DataLength(),
			InitiatorTaskTag: b.u32(16),
			SnackTag:         b.u32(20),
			ExpDataSN:        b.u32(36),
			BidiResidual:     iscsi.Residual{Over: b.flag(1, respBidiOver), Under: b.flag(1, respBidiUnder), Count: b.u32(40)},
			Residual:         iscsi.Residual{Over: b.flag(1, respOver), Under: b.flag(1, respUnder), Count: b.u32(44)},
		}
		p.Window = b.window()
	case *iscsi.NopIn:
		want = iscsi.OpNopIn
		*p = iscsi.NopIn{DataLength: from.DataLength(), LUN: b.lun(), InitiatorTaskTag: b.u32(16), TargetTransferTag: b.u32(20)}
		p.Window = b.window()
	case *iscsi.LogoutResponse:
		want = iscsi.OpLogoutResponse
		*p = iscsi.LogoutResponse{Result: iscsi.LogoutResult(b[2]), InitiatorTaskTag: b.u32(16), Time2Wait: b.u16(40), Time2Retain: b.u16(42)}
		p.Window = b.window()
	case *iscsi.Reject:
		want = iscsi.OpReject
		*p = iscsi.Reject{Reason: iscsi.RejectReason(b[2]), DataLength: from.DataLength(), DataSN: b.u32(36)}
		p.Window = b.window()
	case *iscsi.AsyncMessage:
		want = iscsi.OpAsyncMessage
		*p = iscsi.AsyncMessage{
			Event: iscsi.AsyncEvent(b[36]), VendorCode: b[37],
			DataLength: from.DataLength(), LUN: b.lun(),
			Parameter1: b.u16(38), Parameter2: b.u16(40), Parameter3: b.u16(42),
		}
		p.Window = b.window()
	case *iscsi.DataIn:
		want = iscsi.OpDataIn
		*p = iscsi.DataIn{
			Final: b.flag(1, flagFinal), Acknowledge: b.flag(1, dataAcknowledge), HasStatus: b.flag(1, dataStatus),
			Status:            b[3],
			DataLength:        from.DataLength(),
			LUN:               b.lun(),
			InitiatorTaskTag:  b.u32(16),
			TargetTransferTag: b.u32(20),
			DataSN:            b.u32(36),
			BufferOffset:      b.u32(40),
			Residual:          iscsi.Residual{Over: b.flag(1, respOver), Under: b.flag(1, respUnder), Count: b.u32(44)},
		}
		p.Window = b.window()
	case *iscsi.R2T:
		want = iscsi.OpR2T
		*p = iscsi.R2T{
			LUN:               b.lun(),
			InitiatorTaskTag:  b.u32(16),
			TargetTransferTag: b.u32(20),
			R2TSN:             b.u32(36),
			BufferOffset:      b.u32(40),
			DesiredLength:     b.u32(44),
		}
		p.Window = b.window()
	case *iscsi.TaskResponse:
		want = iscsi.OpTaskResponse
		*p = iscsi.TaskResponse{Result: iscsi.TaskResult(b[2]), InitiatorTaskTag: b.u32(16)}
		p.Window = b.window()
	case *iscsi.TextResponse:
		want = iscsi.OpTextResponse
		*p = iscsi.TextResponse{
			Final: b.flag(1, flagFinal), Continue: b.flag(1, flagContinue),
			DataLength: from.DataLength(), LUN: b.lun(),
			InitiatorTaskTag: b.u32(16), TargetTransferTag: b.u32(20),
		}
		p.Window = b.window()
	default:
		return pdu.(interface{ Decode(*iscsi.BHS) error }).Decode(from)
	}
	if from.Opcode() != want {
		return fmt.Errorf("got a %v, want a %v", from.Opcode(), want)
	}
	return nil
}

// AppendAHS adds the additional header segments of a command to dst, padded.
func AppendAHS(dst []byte, c *iscsi.CommandAHS) []byte {
	if n := len(c.ExtendedCDB); n > 0 {
		dst = binary.BigEndian.AppendUint16(dst, uint16(n+1))
		dst = append(dst, ahsExtendedCDB, 0)
		dst = append(dst, c.ExtendedCDB...)
		dst = append(dst, make([]byte, iscsi.Padded(n)-n)...)
	}
	if c.HasBidi {
		dst = append(dst, 0, 5, ahsBidiLength, 0)
		dst = binary.BigEndian.AppendUint32(dst, c.BidiReadLength)
	}
	return dst
}

type header iscsi.BHS

func (b *header) u16(at int) uint16        { return binary.BigEndian.Uint16(b[at:]) }
func (b *header) u32(at int) uint32        { return binary.BigEndian.Uint32(b[at:]) }
func (b *header) put16(at int, v uint16)   { binary.BigEndian.PutUint16(b[at:], v) }
func (b *header) put32(at int, v uint32)   { binary.BigEndian.PutUint32(b[at:], v) }
func (b *header) flag(at int, m byte) bool { return b[at]&m != 0 }
func (b *header) lun() iscsi.LUN           { return iscsi.LUN(b[8:16]) }
func (b *header) putLUN(l iscsi.LUN)       { copy(b[8:16], l[:]) }
func (b *header) putDataLength(n int)      { b[5], b[6], b[7] = byte(n>>16), byte(n>>8), byte(n) }

func (b *header) window() iscsi.Window {
	return iscsi.Window{StatSN: b.u32(24), ExpCmdSN: b.u32(28), MaxCmdSN: b.u32(32)}
}

// start clears the header and writes the bytes that every PDU has.
func (b *header) start(op iscsi.Opcode, immediate bool, flags byte, tag uint32) {
	*b = header{0: byte(op) | flagBit(immediate, flagImmediate), 1: flags}
	b.put32(16, tag)
}

func flagBit(on bool, m byte) byte {
	if on {
		return m
	}
	return 0
}
