package scsi

import "context"

// NewAbsent returns the unit that answers for LUNs which do not exist. It is used, and closed, like
// any other. It serves INQUIRY, REQUEST SENSE and REPORT LUNS, which every target must serve at LUN
// 0; all else ends with LOGICAL UNIT NOT SUPPORTED.
func NewAbsent() *Unit {
	u := &Unit{absent: true, blockSize: 512, reservations: NewMemoryStore()}
	u.ctx, u.cancel = context.WithCancel(context.Background())
	u.worker = startWorker(u.resumed)
	return u
}

func notSupported() *Sense { return sense(IllegalRequest, UnitNotSupported) }

// planAbsent plans a command for a unit that does not exist, and so has no state.
func (u *Unit) planAbsent(c *Command) *Sense {
	op, _ := u.find(c.CDB)
	if op == nil || !op.quiet {
		return notSupported()
	}
	c.op = op
	if s := op.load(c); s != nil {
		return s
	}
	return op.decode(u, c, 0)
}

// absentType is peripheral qualifier 3 with device type 1Fh: there can be no unit.
const absentType = 0x7f
