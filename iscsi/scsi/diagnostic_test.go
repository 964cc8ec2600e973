package scsi

import (
	"errors"
	"testing"

	"github.com/opencurve/curve-nbd/volume"
)

func TestSendDiagnostic(t *testing.T) {
	var broken error
	reads := 0
	r := newRig(t, rigOptions{wrap: func(m Medium) Medium {
		return &faulty{Medium: m, fail: func(*volume.Request) error { reads++; return broken }}
	}})
	for name, c := range map[string]struct {
		cdb   []byte
		tests bool
	}{
		"nothing":                      {[]byte{opSendDiagnostic, 0, 0, 0, 0, 0}, false},
		"self-test":                    {[]byte{opSendDiagnostic, 0x04, 0, 0, 0, 0}, true},
		"self-test that may disturb":   {[]byte{opSendDiagnostic, 0x07, 0, 0, 0, 0}, true},
		"short test in the foreground": {[]byte{opSendDiagnostic, 0xa0, 0, 0, 0, 0}, true},
	} {
		t.Run(name, func(t *testing.T) {
			broken, reads = nil, 0
			r.good(r.a, c.cdb, nil, 0)
			if tested := reads > 0; tested != c.tests {
				t.Errorf("%d reads", reads)
			}
			broken = errors.New("broken")
			if c.tests {
				r.fails(r.a, c.cdb, nil, 0, HardwareError, SelfTestFailed)
			} else {
				r.good(r.a, c.cdb, nil, 0)
			}
		})
	}
	for name, cdb := range map[string][]byte{
		"test in the background": {opSendDiagnostic, 0x20, 0, 0, 0, 0},
		"two kinds of test":      {opSendDiagnostic, 0xa4, 0, 0, 0, 0},
		"diagnostic page":        {opSendDiagnostic, 0x10, 0, 0, 4, 0},
	} {
		t.Run(name, func(t *testing.T) {
			r.fails(r.a, cdb, make([]byte, cdb[4]), 0, IllegalRequest, InvalidFieldInCDB)
		})
	}
}
