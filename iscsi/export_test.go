package iscsi

import (
	"encoding/hex"
	"strings"
	"testing"
)

// bhs reads 12 words of hexadecimal; blanks do not count.
func bhs(t testing.TB, s string) *BHS {
	t.Helper()
	raw, err := hex.DecodeString(strings.Join(strings.Fields(s), ""))
	if err != nil || len(raw) != BHSSize {
		t.Fatalf("%d bytes of header, %v", len(raw), err)
	}
	return (*BHS)(raw)
}

// LoginRequests returns the headers that real initiators have sent.
func LoginRequests(t testing.TB) (all []*BHS) {
	for _, c := range conversations {
		for _, e := range c.exchanges {
			all = append(all, e.request(t))
		}
	}
	return all
}

var (
	ParseBHS      = bhs
	Must          = must
	FromInitiator = Opcode.fromInitiator
	MayCarryData  = Opcode.mayCarryData
)

const BaseCDB = baseCDB
