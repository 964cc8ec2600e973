package scsi

import (
	"bytes"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

// likeCurveBS is a store without trim, that writes whole blocks only.
type likeCurveBS struct{ backend.Chunks }

func (likeCurveBS) Lacks() backend.Lacks { return backend.Lacks{WholeBlocks: true, NoTrim: true} }

// noTrimRig has a unit with blocks of 512 bytes, on a volume with blocks of 4096.
func noTrimRig(t *testing.T) *rig {
	return newRig(t, rigOptions{
		blockSize: 4096, unit: Options{LogicalBlock: testBlock},
		chunks: func(c backend.Chunks) backend.Chunks { return likeCurveBS{c} },
	})
}

func TestUnitWithoutTrimIsFullyProvisioned(t *testing.T) {
	r := noTrimRig(t)
	capacity := r.good(r.a, []byte{opServiceActionIn16, saReadCapacity16, 13: 32, 15: 0}, nil, 32)
	if want := []byte{0, 0, 2, 0, 0, 3, 0}; !bytes.Equal(capacity[8:15], want) {
		t.Errorf("READ CAPACITY(16) has % x, want 512e without LBPME and LBPRZ: % x", capacity[8:15], want)
	}
	if page := r.good(r.a, []byte{opInquiry, 1, vpdProvisioning, 0, 64, 0}, nil, 64); !allZero(page[4:]) {
		t.Errorf("the provisioning page is % x", page)
	}
	if page := r.good(r.a, []byte{opInquiry, 1, vpdLimits, 0, 64, 0}, nil, 64); !allZero(page[20:36]) || allZero(page[36:44]) {
		t.Errorf("the limits page, which must have limits for WRITE SAME and none for UNMAP, is % x", page)
	}
	if one := r.good(r.a, []byte{opMaintenanceIn, saReportOpcodes, reportCode, opUnmap, 9: 64, 11: 0}, nil, 64); one[1] != 1 {
		t.Errorf("UNMAP is reported as % x", one)
	}
	list := unmapData(0, 8)
	r.fails(r.a, unmapCDB(len(list)), list, 0, IllegalRequest, InvalidOpcode)
	if status := r.good(r.a, span16(opServiceActionIn16, saGetLBAStatus, 0, 24), nil, 24); status[20] != statusMapped {
		t.Errorf("GET LBA STATUS has % x", status)
	}
}

func TestUnitWithoutTrimWritesZeros(t *testing.T) {
	r := noTrimRig(t)
	want := filled(32, 7)
	r.good(r.a, span16(opWrite16, 0, 0, 32), want, 0)
	check := func(after string) {
		t.Helper()
		if !bytes.Equal(r.good(r.a, span16(opRead16, 0, 0, 32), nil, len(want)), want) {
			t.Errorf("wrong data after %s", after)
		}
	}
	r.fails(r.a, span16(opWriteSame16, sameUnmap, 3, 18), make([]byte, testBlock), 0, IllegalRequest, InvalidFieldInCDB)
	check("WRITE SAME with UNMAP")
	r.good(r.a, span16(opWriteSame16, 0, 3, 18), make([]byte, testBlock), 0)
	clear(want[3*testBlock : 21*testBlock])
	check("WRITE SAME")
	r.fails(r.a, sanitizeCDB(saBlockErase, 0, 0), nil, 0, IllegalRequest, InvalidFieldInCDB)
	cdb, list := overwrite(0, 1, 0, 0, 0, 0)
	r.good(r.a, cdb, list, 0)
	clear(want)
	check("SANITIZE")
}
