package device

import (
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
)

// Troubles reports the devices that have lost their volume, or have waited for it for longer than timeout. Their
// requests are in the kernel, so the gateway's own figures do not show them.
func (m *Manager) Troubles(timeout time.Duration) (found []backend.Trouble) {
	for _, d := range m.list() {
		d.mu.Lock()
		state, why, since, path, volume := d.state, d.problem, d.changed, d.path(), problem.Volume.Named(d.record.Volume)
		d.mu.Unlock()
		switch {
		case state == StateMoved:
			p := problem.New(problem.VolumeLost, volume, "%s has lost %s: %s", path, volume.Name, why)
			found = append(found, backend.TroubleOf(p.Explained("what this machine had not written back is lost", "unmount and unmap "+path), since))
		case state == StateReattaching && time.Since(since) >= timeout:
			p := problem.New(problem.VolumeStalled, volume, "%s waits for %s: %s", path, volume.Name, why)
			found = append(found, backend.TroubleOf(p.Explained("its requests wait", "mend the cause; `curve-nbd list-mapped` shows the device"), since))
		}
	}
	return found
}
