package scsi

import "github.com/opencurve/curve-nbd/backend"

// Bits of SEND DIAGNOSTIC (SPC-4, 6.42). DEVOFFL and UNITOFFL, which allow the unit to go offline for a test, are not
// needed here.
const (
	diagnosticDefault = 0x04 // SELFTEST
	diagnosticCode    = 0xe0 // SELF-TEST CODE
	shortForeground   = 5 << 5
	longForeground    = 6 << 5
)

// decodeDiagnostic refuses background tests, because their results could not be retrieved, and diagnostic pages, because
// the unit has none.
func decodeDiagnostic(_ *Unit, c *Command, _ uint64) *Sense {
	code := c.cdb[1] & diagnosticCode
	switch {
	case c.cdb[1]&diagnosticDefault != 0 && code != 0, code != 0 && code != shortForeground && code != longForeground:
		return badCDB(1, 7)
	case c.cdb[3] != 0 || c.cdb[4] != 0:
		return badCDB(3, noBit)
	}
	return nil
}

// executeDiagnostic reads the first block, if a test is asked for. A unit without medium
// has nothing to test.
func executeDiagnostic(u *Unit, c *Command) verdict {
	if c.cdb[1]&(diagnosticDefault|diagnosticCode) == 0 || u.noMedium() != nil || !u.acquireMedium(c) {
		return done
	}
	return c.want(backend.OpRead, 0, u.blockSize, c.scratch[:u.blockSize], diagnosed)
}

func diagnosed(_ *Unit, c *Command) verdict {
	if s := c.outcome(); s != nil && s.Key != NotReady { // NotReady means that the volume has moved, which is no fault
		return c.fail(sense(HardwareError, SelfTestFailed))
	}
	return done
}
