package boot

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/testkit"
)

func TestOnlyUnitsThatWereLeftOutForADeviceAreStarted(t *testing.T) {
	active, _ := parseList(`dev-curve-pg\x2ddata.device loaded active plugged /dev/curve/pg-data
dev-nbd1.device loaded active plugged /dev/nbd1
dev-curve-late.device loaded inactive dead /dev/curve/late
multi-user.target loaded active active Multi-User System
sysinit.target loaded active active System Initialization`)
	var shown []string
	for _, u := range [][4]string{
		{"srv-pg.mount", `"dev-curve-pg\\x2ddata.device" system.slice`, "remote-fs.target postgres.service", "0"},
		{"postgres.service", "srv-pg.mount sysinit.target", "multi-user.target", "0"},
		{"remote-fs.target", "srv-pg.mount", "multi-user.target", "0"},
		{"stopped-by-hand.service", "srv-pg.mount", "multi-user.target", "81234"},
		{"disabled.service", "srv-pg.mount", "", "0"},
		{"enabled-since.service", "sysinit.target", "multi-user.target", "0"},
		{"srv-late.mount", "dev-curve-late.device", "multi-user.target", "0"},
		{"systemd-cryptsetup@secret.service", "dev-nbd1.device", "dev-mapper-secret.device", "0"},
		{"dev-mapper-secret.device", "systemd-cryptsetup@secret.service", "srv-secret.mount", "0"},
		{"srv-secret.mount", "dev-mapper-secret.device", "multi-user.target", "0"},
	} {
		shown = append(shown, fmt.Sprintf("Id=%s\nRequires=%s\nBindsTo=\nWantedBy=%s\nJob=\nInactiveExitTimestampMonotonic=%s\nConditionTimestampMonotonic=%[4]s", u[0], u[1], u[2], u[3]))
	}
	got := waiting(active, parseUnits(strings.Join(shown, "\n\n")))
	if want := []string{"postgres.service", "remote-fs.target", "srv-secret.mount"}; !slices.Equal(got, want) {
		t.Errorf("started %q, want %q", got, want)
	}
}

func TestAVolumeOfTheTableIsAProblemUntilItIsMappedOrRemoved(t *testing.T) {
	control, table := filepath.Join(t.TempDir(), "control.sock"), filepath.Join(t.TempDir(), "curvetab")
	if err := os.WriteFile(table, []byte("+ /dev/nbd0 db\n+ /dev/nbd1 logs defaults /srv/logs\n+ /dev/nbd2 by-hand\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	report := func(all ...Failure) []problem.Problem {
		if err := Report(control, table, all); err != nil {
			t.Fatal(err)
		}
		return testkit.ProblemsOf(Troubles(control, func(volume string) bool { return volume != "db" && volume != "removed" }))
	}
	got := report(Failure{Image: "db", Why: "no quorum"}, Failure{Image: "logs", Mapped: true}, Failure{Image: "by-hand"}, Failure{Image: "removed"})
	testkit.ExpectProblem(t, got, problem.VolumeUnmapped, "db")
	if len(got) != 2 || got[1].Subject.Name != "logs" {
		t.Errorf("%v", got)
	}
	got = report()
	if len(got) > 0 {
		t.Errorf("after a success: %v", got)
	}
}

func FuzzWhatSystemdSays(f *testing.F) {
	f.Add("a.device loaded active\nb.target loaded active", "Id=c.mount\nRequires=a.device\nWantedBy=b.target\nInactiveExitTimestampMonotonic=0\nConditionTimestampMonotonic=0")
	f.Fuzz(func(t *testing.T, list, shown string) {
		active, _ := parseList(list)
		for _, name := range waiting(active, parseUnits(shown)) {
			if !strings.Contains(shown, name) {
				t.Errorf("it starts %q", name)
			}
		}
	})
}
