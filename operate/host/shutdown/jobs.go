package shutdown

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/internal/waits"
)

// unit is the systemd unit that runs Release. A gateway that releases its devices itself must not wait for that unit's
// job, because the job waits for the gateway.
const unit = "curve-nbd-shutdown.service"

// jobs sums up what systemd is doing.
type jobs struct{ shutsDown, othersRun bool }

// UnderWay says whether systemd is shutting the machine down, for a power-off or a reboot.
func UnderWay(ctx context.Context) (bool, error) {
	if _, err := os.Stat("/run/systemd/system"); errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	// When systemd stops a unit, it signals all its processes, also a systemctl that has just begun. It answers only after
	// it has done so. Therefore the question is repeated, and a process that starts after the answer is safe.
	for {
		found, err := listJobs(ctx)
		if ended, ran := errors.AsType[*exec.ExitError](err); !ran || ended.Exited() || !waits.Sleep(ctx, poll) {
			return found.shutsDown, err
		}
	}
}

func listJobs(ctx context.Context) (jobs, error) {
	list, err := exec.CommandContext(ctx, "systemctl", "list-jobs", "--no-legend", "--no-pager", "--full", "--plain").Output()
	if err != nil {
		return jobs{}, fmt.Errorf("systemctl list-jobs: %w", err)
	}
	groups, err := os.ReadFile("/proc/self/cgroup")
	return parseJobs(string(list), string(groups)), err
}

// parseJobs reads lines of ID UNIT TYPE STATE. The paths of this process's control groups name its own units.
func parseJobs(list, groups string) (found jobs) {
	ours := append(strings.FieldsFunc(groups, func(r rune) bool { return r == '/' || r == '\n' }), unit)
	for line := range strings.Lines(list) {
		if f := strings.Fields(line); len(f) == 4 {
			found.shutsDown = found.shutsDown || f[1] == "shutdown.target" && f[2] == "start"
			found.othersRun = found.othersRun || f[2] == "stop" && f[3] == "running" && !slices.Contains(ours, f[1])
		}
	}
	return found
}
