// Package boot handles volumes of the curvetab that cannot be mapped in time at boot. Until they are mapped, the
// gateway reports them as problems. Then the package starts the mounts and units that systemd has skipped. A unit that
// an operator has stopped stays stopped.
package boot

import (
	"cmp"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/google/renameio/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/text/textfile"
	"github.com/opencurve/curve-nbd/operate/host/curvetab"
)

// maxFile bounds the file of failures, in bytes. It is enough for a thousand devices.
const maxFile = 2 << 20

// Failure is an entry of the table that `map --all` could not map or mount.
type Failure struct {
	Image string `json:"image"`
	Why   string `json:"why"`
	// Mapped says that only the mount has failed.
	Mapped bool      `json:"mapped,omitempty"`
	Since  time.Time `json:"since"`
}

// failures is the file beside the control socket in which `map --all` reports to the gateway.
type failures struct {
	Table string    `json:"table"`
	All   []Failure `json:"failures"`
}

func pathOf(controlPath string) string { return controlPath + ".unmapped" }

func read(controlPath string) (f failures) {
	text, _ := textfile.Read(pathOf(controlPath), maxFile)
	if json.Unmarshal([]byte(text), &f) != nil {
		return failures{}
	}
	return f
}

// Report replaces the failures that the gateway on a control socket shows. A failure that lasts keeps its time.
func Report(controlPath, table string, all []Failure) error {
	if len(all) == 0 {
		if err := os.Remove(pathOf(controlPath)); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	table, err := filepath.Abs(table)
	before, now := read(controlPath).All, failures{table, slices.Clone(all)}
	for i, f := range now.All {
		now.All[i].Since, now.All[i].Why = time.Now(), f.Why[:min(len(f.Why), 1000)]
		if j := slices.IndexFunc(before, func(old Failure) bool { return old.Image == f.Image }); j >= 0 {
			now.All[i].Since = before[j].Since
		}
	}
	data, _ := json.Marshal(now) // it has only strings and times
	return errors.Join(err, renameio.WriteFile(pathOf(controlPath), data, 0o644, renameio.WithTempDir(filepath.Dir(controlPath))))
}

// Troubles returns the reported failures that still hold: the table has the entry, and nobody has mapped it since.
func Troubles(controlPath string, isMapped func(volume string) bool) (found []backend.Trouble) {
	reported := read(controlPath)
	if len(reported.All) == 0 {
		return nil
	}
	table, err := curvetab.Read(reported.Table)
	for _, f := range reported.All {
		name, _ := curvetab.ParseImage(f.Image)
		inTable := err != nil || slices.ContainsFunc(table.Entries(), func(e curvetab.Entry) bool { return e.Image == f.Image })
		if !inTable || !f.Mapped && isMapped(name.Volume) {
			continue
		}
		what := "mapped"
		if f.Mapped {
			what = "mounted"
		}
		p := problem.New(problem.VolumeUnmapped, problem.Volume.Named(cmp.Or(name.Volume, f.Image)), "%s is in %s, but is not %s: %s", f.Image, reported.Table, what, f.Why).
			Explained("the mounts and units that need it wait", "mend the cause: the unit curve-nbd-map-retry keeps trying, and `curve-nbd map --all` tries at once; if the volume is not needed, remove its line")
		found = append(found, backend.TroubleOf(p, f.Since))
	}
	return found
}
