package scsi

import (
	"encoding/binary"
	"math/bits"

	"github.com/opencurve/curve-nbd/backend"
)

// operation describes one command of the set. Plan, Execute and REPORT SUPPORTED OPERATION CODES all use the same table
// of them (table.go), so the unit's behaviour cannot disagree with what it reports.
type operation struct {
	name string
	code byte
	// action is the service action, or noAction.
	action int
	size   int
	// mask selects the bits of the CDB that decoders see. refuse selects those that must be 0, because they would change
	// the meaning of the command. Other reserved bits are ignored, because old initiators set some.
	mask, refuse [16]byte

	kind backend.OpKind // how it is counted, 0 for not at all
	// access says which reservations exclude the command; accessOf is set where that depends on
	// the CDB.
	access         accessClass
	accessOf       func(*Command) accessClass
	plain          bool // only moves blocks, so Try may execute it
	partial        bool // may get less data than the CDB says, and writes that
	quiet          bool // does not report unit attentions
	ready          bool // needs an active path, and the medium
	probe          bool // only checks the path, so a standby that is offered passes it
	full           bool // needs the medium, and works in standby
	empty          bool // works though the medium is ejected
	duringSanitize bool // works during a SANITIZE, as quiet ones do
	lock           lockMode
	seconds        uint32 // the timeout that is recommended to initiators

	// decode sets Direction, Transfer and what execute needs.
	decode  func(u *Unit, c *Command, blocks uint64) *Sense
	execute step
}

const noAction = -1

// lockMode is how an operation locks its blocks.
type lockMode uint8

const (
	lockNone lockMode = iota
	lockShared
	lockExclusive
)

// operations by code; more than one where there are service actions.
var operations, operationsWithoutTrim [256][]*operation

func init() {
	for i := range table {
		op := &table[i]
		op.mask[0] = 0xff
		op.refuse[op.size-1] |= 0x04 // NACA: there is no ACA
		operations[op.code] = append(operations[op.code], op)
		if !op.thin() {
			operationsWithoutTrim[op.code] = append(operationsWithoutTrim[op.code], op)
		}
	}
}

// thin says that the operation frees blocks, which a fully provisioned unit cannot do.
func (op *operation) thin() bool {
	return op.code == opUnmap || op.code == opSanitize && op.action == saBlockErase
}

// operationsOf returns the operations of a code that the unit has.
func (u *Unit) operationsOf(code byte) []*operation {
	if u.noTrim {
		return operationsWithoutTrim[code]
	}
	return operations[code]
}

// find looks the operation of a CDB up.
func (u *Unit) find(cdb []byte) (*operation, *Sense) {
	if len(cdb) == 0 {
		return nil, sense(IllegalRequest, InvalidOpcode)
	}
	candidates := u.operationsOf(cdb[0])
	switch {
	case len(candidates) == 0:
		return nil, &Sense{Key: IllegalRequest, Code: InvalidOpcode, pointer: true, bit: noBit}
	case candidates[0].action == noAction:
		return candidates[0], nil
	case len(cdb) > 1:
		for _, op := range candidates {
			if op.action == int(cdb[1]&0x1f) {
				return op, nil
			}
		}
	}
	return nil, badCDB(1, 4)
}

// load copies the bits of the CDB that the operation uses. It returns sense data for refused bits, which the caller
// reports only after it has checked the state of the unit.
func (op *operation) load(c *Command) (refused *Sense) {
	c.cdb = [16]byte{}
	if len(c.CDB) < op.size {
		return badCDB(len(c.CDB), noBit)
	}
	for i, b := range c.CDB[:op.size] {
		if bad := b & op.refuse[i]; bad != 0 && refused == nil {
			refused = badCDB(i, int8(bits.Len8(bad)-1))
		}
		c.cdb[i] = b & op.mask[i]
	}
	return refused
}

// usage is the CDB usage data (SPC-4, 6.35.3).
func (op *operation) usage() []byte {
	b := append([]byte(nil), op.mask[:op.size]...)
	b[0] = op.code
	if op.action != noAction {
		b[1] = b[1]&^0x1f | byte(op.action)
	}
	return b
}

// span returns the first block and the number of blocks from a CDB of any size. In a 6-byte CDB, a count of 0 means 256.
func (c *Command) span() (lba, count uint64) {
	b := &c.cdb
	switch c.op.size {
	case 6:
		lba = uint64(b[1])<<16 | uint64(b[2])<<8 | uint64(b[3])
		count = uint64(b[4])
		if count == 0 {
			count = 256
		}
	case 10:
		lba, count = uint64(binary.BigEndian.Uint32(b[2:])), uint64(binary.BigEndian.Uint16(b[7:]))
	case 12:
		lba, count = uint64(binary.BigEndian.Uint32(b[2:])), uint64(binary.BigEndian.Uint32(b[6:]))
	default:
		lba, count = binary.BigEndian.Uint64(b[2:]), uint64(binary.BigEndian.Uint32(b[10:]))
	}
	return lba, count
}

// countField is where span finds the count, for field pointers.
func (op *operation) countField() int { return [...]int{6: 4, 10: 7, 12: 6, 16: 10}[op.size] }

// setSpan sets lba and count, and refuses what is not on the medium. limit
// bounds the count, 0 for none.
func (c *Command) setSpan(blocks, limit uint64) *Sense {
	c.lba, c.count = c.span()
	if c.lba >= blocks || c.count > blocks-c.lba {
		return outOfRange()
	}
	if limit != 0 && c.count > limit {
		return badCDB(c.op.countField(), noBit)
	}
	return nil
}

// bitsAt builds a mask from pairs of a byte's index and its bits.
func bitsAt(pairs ...byte) (m [16]byte) {
	for i := 0; i < len(pairs); i += 2 {
		m[pairs[i]] = pairs[i+1]
	}
	return m
}

// spanMask is the mask of a CDB with block address and count, and the given bits
// in byte 1.
func spanMask(size int, flags byte) (m [16]byte) {
	full := map[int][]int{6: {2, 5}, 10: {2, 6, 7, 9}, 12: {2, 10}, 16: {2, 14}}[size]
	for ; len(full) > 0; full = full[2:] {
		for i := full[0]; i < full[1]; i++ {
			m[i] = 0xff
		}
	}
	m[1] = flags
	return m
}
