package admin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// udevTimeout bounds how long a command waits for udev, which may be at work on
// others' devices too.
const udevTimeout = 10 * time.Second

// deviceOf resolves a link below /dev, such as one that udev makes. It returns any other text unchanged.
func deviceOf(text string) string {
	if !strings.HasPrefix(text, "/dev/") {
		return text
	}
	path, err := filepath.EvalSymlinks(text)
	if err != nil {
		return text
	}
	return path
}

func hasUdev() bool {
	_, err := os.Stat("/run/udev/control")
	return err == nil
}

// awaitUdev waits until udev, if it runs, has dealt with what has happened to devices so far.
func awaitUdev(ctx context.Context) error {
	if !hasUdev() {
		return nil
	}
	return exec.CommandContext(ctx, "udevadm", "settle", fmt.Sprintf("--timeout=%d", int(udevTimeout.Seconds()))).Run()
}

// awaitLinks waits until udev has made the links of a device and its partitions, and has closed them. It sends an event
// for each and waits for just these, so a stalled device beside it does not matter.
func awaitLinks(ctx context.Context, path string) error {
	if !hasUdev() {
		return nil
	}
	err := exec.CommandContext(ctx, "udevadm", "trigger", "--settle", "--action=change", "--subsystem-match=block", "--parent-match=/sys/block/"+filepath.Base(path)).Run()
	if _, refused := errors.AsType[*exec.ExitError](err); refused && ctx.Err() == nil { // only root may send events
		return awaitUdev(ctx)
	}
	return err
}
