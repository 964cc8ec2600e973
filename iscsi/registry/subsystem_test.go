package registry

import (
	"errors"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/iscsi"
)

const (
	subsystemKey    = "iscsi/nvme-subsystem/nqn.2026-12.io.curve:DB"
	storedSubsystem = `{"format":1,"name":"nqn.2026-12.io.curve:DB","units":[{"number":1,"volume":"db","volume_id":7}],` +
		`"access":[{"initiator":"nqn.2026-12.io.curve:Host","units":null}],` +
		`"users":[{"name":"u","secret":"REhIQy0xOjAwOmZFWXJzQmpWUHB3dm83YVFQQkQ4SWtTQnU4T3ZZYitBSk55VTN1NXNWaTJINkVKTjo="}],"created_at":1,"retired":[{"number":2,"volume_id":8}]}`
)

func TestSubsystemKeepsItsRecordAndFollowsTheRulesOfNVMe(t *testing.T) {
	for cure, spoil := range map[string]func(*Target){
		"use 1 to 1024":          func(s *Target) { s.Units[0].Number = 0 },
		"leave --single-id out":  func(s *Target) { s.Units[0].SingleID = true },
		"leave --removable out":  func(s *Target) { s.Units[0].Removable = true },
		"use nqn.YYYY-MM":        func(s *Target) { s.Access[0].Initiator = "iqn.2026-12.io.curve:host" },
		"without spaces":         func(s *Target) { s.Name += "\x1b" },
		"at most 223":            func(s *Target) { s.Name += strings.Repeat("x", 201) },
		"reserved for discovery": func(s *Target) { s.Name = "nqn.2014-08.org.nvmexpress.discovery" },
		"nvme gen-dhchap-key":    func(s *Target) { s.Users[0].Secret = iscsi.NewSecret("a secret for iSCSI") },
	} {
		s, err := decodeTarget(subsystemKey, []byte(storedSubsystem))
		if err != nil {
			t.Fatal(err)
		} else if again, _ := s.encode(); string(again) != storedSubsystem {
			t.Fatalf("it is stored as %s", again)
		}
		spoil(s)
		if _, err := s.encode(); !errors.Is(err, backend.ErrInvalid) || !strings.Contains(err.Error(), cure) {
			t.Errorf("got %v, want %q", err, cure)
		}
	}
}

func TestHostCannotUseTheSecretOfAnother(t *testing.T) {
	const a, b = "nqn.2026-12.io.curve:a", "nqn.2026-12.io.curve:b"
	s, got := Target{Users: []Credential{{Name: a, Initiator: a}, {Name: b, Initiator: b}, {Name: "all"}, {Name: "new-a", Initiator: a}, {Name: "new-b", Initiator: b}}}, ""
	for _, u := range s.UsersFor(a) {
		got += u.Name + " "
	}
	if got != a+" all new-a " {
		t.Errorf("host a may be %s", got)
	}
}

func TestSubsystemThatHasUsedAllIDsReusesTheOldest(t *testing.T) {
	s := Target{Name: "nqn.2026-12.io.curve:db"}
	for n := MaxUnits; n > 0; n-- {
		s.retired = append(s.retired, retiredUnit{n, 1})
	}
	if n := s.freeNumber(2); n != MaxUnits || s.reuse(Unit{Number: n, ID: 2}) != nil || len(s.retired) != MaxUnits-1 {
		t.Errorf("the new volume gets the id %d, and %d stay retired", n, len(s.retired))
	}
}
