package curvetab

import (
	"context"
	"fmt"
	"os/exec"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/nbd/kernel"
)

// mountArguments returns the arguments of mount(8) for the fifth and later fields of an entry, nil if it has no mount
// point. Curve's table has flags of mount behind the mount point; a word like rw,noatime is taken for -o.
func (e Entry) mountArguments(device string) []string {
	fields := strings.Fields(e.behind)
	if strings.IndexAny(e.behind, `"'`) == 0 {
		if point, rest, closed := strings.Cut(e.behind[1:], e.behind[:1]); closed && point != "" {
			fields = append([]string{point}, strings.Fields(rest)...)
		}
	}
	if comment := slices.IndexFunc(fields, func(f string) bool { return f[0] == '#' }); comment >= 0 {
		fields = fields[:comment]
	}
	if len(fields) == 0 || fields[0][0] != '/' {
		return nil
	}
	point, options := plain.Unescape(fields[0]), fields[1:]
	if len(options) > 0 && options[0][0] != '-' {
		options = append([]string{"-o"}, options...)
	}
	return append(options, device, point)
}

// Mount mounts the device of an entry, unless it has no mount point or is mounted already.
func (e Entry) Mount(ctx context.Context, device string) error {
	args := e.mountArguments(device)
	if args == nil {
		return nil
	}
	index, err := kernel.ParseDevice(device)
	if err != nil {
		return err
	}
	if mounted, err := (kernel.System{}).Mounted(index); err != nil || len(mounted) > 0 {
		return err
	}
	if said, err := exec.CommandContext(ctx, "mount", args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s is mapped, but `mount %s` fails: %w: %s", e.Image, strings.Join(args, " "), err, strings.TrimSpace(string(said)))
	}
	return nil
}
