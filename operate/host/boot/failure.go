package boot

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/text/textfile"
)

// A gateway that cannot start has no control socket, on which it could say why. So it leaves the reason in a file
// beside that socket, for the commands that find no gateway.

const (
	// failureLife is how long a stored failure counts. It is longer than one start, so an older failure means that the
	// gateway is no longer being restarted.
	failureLife = 3 * time.Minute
	maxFailure  = 2000
)

func failurePath(controlPath string) string { return controlPath + ".failed" }

// NoteStart stores why a gateway has not started, or with nil that it has. The log has the reason too, so a failure is ignored.
func NoteStart(controlPath string, failure error) {
	if failure == nil {
		_ = os.Remove(failurePath(controlPath))
		return
	}
	why := failure.Error()
	_ = os.WriteFile(failurePath(controlPath), []byte(why[:min(len(why), maxFailure)]), 0o644)
}

// Explain returns a control.ErrUnreachable that says why the gateway does not start, and which volumes wait for it. It
// returns nil for another error, and if no start has failed recently.
func Explain(err error, address string) (explained error) {
	path, bad := control.SocketPath(address)
	if bad != nil || !errors.Is(err, control.ErrUnreachable) {
		return nil
	}
	info, bad := os.Stat(failurePath(path))
	why, _ := textfile.Read(failurePath(path), maxFailure)
	if bad != nil || why == "" || time.Since(info.ModTime()).Abs() > failureLife {
		return nil
	}
	err = fmt.Errorf("%w: no gateway answers at %s, because its start fails: %s\nsystemd keeps trying; see `curve-nbd doctor` and `curve-nbd cluster status`",
		control.ErrUnreachable, address, plain.Lines(why))
	var waiting []string
	for _, f := range read(path).All {
		waiting = append(waiting, plain.Name(f.Image))
	}
	if len(waiting) > 0 {
		err = fmt.Errorf("%w\nthese volumes are not mapped yet: %s", err, strings.Join(waiting, ", "))
	}
	return err
}
