package shutdown

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/internal/waits"
)

// retryPause is between attempts at what is in use.
const retryPause = 200 * time.Millisecond

// TakeDown removes all layers from a device. It forces nothing, and waits for the users of a layer until ctx ends: at a
// shutdown, services stop at the same time.
func TakeDown(ctx context.Context, device string) error { return takeDown(ctx, device, ReadStack, run) }

func takeDown(ctx context.Context, device string, read func() (*Stack, error), run func(context.Context, []string) error) error {
	var before []layer
	var refused error
	for {
		m, err := read()
		if err != nil {
			return fmt.Errorf("find out what is built on %s: %w", device, err)
		}
		layers := m.On(device)
		if len(layers) == 0 {
			return nil
		} else if slices.ContainsFunc(layers, func(l layer) bool { return l.Kind == layerRoot }) {
			return fmt.Errorf("the root file system is built on %s: take the device out of its array or volume group first", device)
		}
		if slices.Equal(layers, before) && !waits.Sleep(ctx, retryPause) {
			return errors.Join(fmt.Errorf("%s is still in use: `fuser -vm` shows its users", layers[0].Path), refused)
		}
		var errs []error
		for _, l := range layers {
			if command := l.removal(); l.Top && command != nil {
				errs = append(errs, run(ctx, command))
			}
		}
		before = layers
		if ctx.Err() == nil || refused == nil {
			refused = errors.Join(errs...)
		}
	}
}

// removal returns the command that removes a layer unless it is in use, or nil.
func (l layer) removal() []string {
	switch l.Kind {
	case layerSwap:
		return []string{"swapoff", l.Path}
	case layerMount:
		return []string{"umount", "--all-targets", "--recursive", l.Path}
	case layerLoop:
		return []string{"losetup", "--detach", l.Path}
	case layerMapper:
		return []string{"dmsetup", "remove", "--", filepath.Base(l.Path)}
	case layerArray:
		return []string{"mdadm", "--stop", l.Path}
	}
	return nil
}

// run returns when ctx ends, and lets the command go on. It may be writing data back, and could not be killed anyway.
func run(ctx context.Context, command []string) error {
	return waits.Call(ctx, fmt.Errorf("%s has not ended: see `curve-nbd health`", strings.Join(command, " ")), func() error {
		said, err := exec.Command(command[0], command[1:]...).CombinedOutput()
		if err != nil {
			err = fmt.Errorf("%s: %w: %s", strings.Join(command, " "), err, strings.TrimSpace(string(said)))
		}
		return err
	})
}
