package shutdown

import (
	"slices"

	"github.com/opencurve/curve-nbd/internal/problem"
)

// SwapProblems reports each swap area on the device of a volume. To write a page out, the gateway needs memory itself,
// for its sockets, buffers and files, and Linux reserves none for a process. So such swap hangs the machine just when it
// is needed.
func (m *Stack) SwapProblems(device, volume string) (found []problem.Problem) {
	if !slices.ContainsFunc(m.backed, func(b backed) bool { return b.kind == layerSwap }) {
		return nil
	}
	for _, l := range m.On(device) {
		if l.Kind == layerSwap {
			p := problem.New(problem.SwapOnVolume, problem.Volume.Named(volume), "the swap area %q is on volume %s", l.Path, volume)
			found = append(found, p.Explained("this machine can hang for good when its memory runs short", "turn it off with swapoff, and swap on a local disk"))
		}
	}
	return found
}
