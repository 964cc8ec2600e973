package boot

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

func TestAUnitStartsWhenItsVolumeCanBeReadHoursAfterItWasMapped(t *testing.T) {
	root := t.TempDir()
	uevent := root + "/sys/block/nbd0/uevent"
	for _, path := range []string{uevent, root + "/sys/block/nbd0/pid", root + "/run/udev/control"} {
		if os.MkdirAll(filepath.Dir(path), 0o700) != nil || os.WriteFile(path, nil, 0o600) != nil {
			t.Fatal("cannot make ", path)
		}
	}
	synctest.Test(t, func(t *testing.T) {
		readable, active := time.Now().Add(2*time.Hour), map[string]bool{}
		var knownAt time.Time
		a := Arrivals{root: root, start: func(context.Context) ([]string, map[string]bool, error) {
			if asked, _ := os.ReadFile(uevent); len(asked) > 0 && os.Truncate(uevent, 0) == nil && time.Now().After(readable) {
				active["dev-nbd0.device"], knownAt = true, time.Now()
			}
			if !knownAt.IsZero() && time.Since(knownAt) > udevLag/2 { // its logical volume comes a little later
				return []string{"app.service"}, active, nil
			}
			return nil, active, nil
		}}
		a.Add("/dev/nbd0")
		a.Add("/dev/nbd1") // unmapped since
		var started []string
		for more := true; more; time.Sleep(time.Second) {
			var names []string
			names, more, _ = a.Look(t.Context())
			if time.Since(readable) > 2*time.Minute {
				t.Fatal("it never ends")
			}
			started = append(started, names...)
		}
		if len(started) == 0 {
			t.Errorf("it has ended %v after the volume became readable, and started nothing", time.Since(readable))
		}
	})
}
