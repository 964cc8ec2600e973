package doctor

import (
	"context"
	"os"
	"os/exec"

	"github.com/prometheus/procfs"
)

// fewFiles is the limit of open files below which OpenFiles warns. It lets a server keep the chunks of 512 GiB open.
const fewFiles = 65536

// NBDModule checks that the kernel can map volumes.
func NBDModule(ctx context.Context) Finding {
	const check = "nbd module"
	if _, err := os.Stat("/sys/module/nbd"); err == nil {
		return found(check, "the kernel has loaded it")
	}
	for _, modprobe := range []string{"modprobe", "/sbin/modprobe"} {
		if exec.CommandContext(ctx, modprobe, "--dry-run", "nbd").Run() == nil {
			return found(check, "the kernel can load it")
		}
	}
	return found(check, "the kernel has no nbd module").but(Warning, "only `map` needs it; install the modules of this kernel")
}

// OpenFiles checks the limit of open files of a process.
func OpenFiles(name string, pid int) Finding {
	const check = "open files"
	var limits procfs.ProcLimits
	process, err := procfs.NewProc(pid)
	if err == nil {
		limits, err = process.Limits()
	}
	if err != nil {
		return found(check, "the limit of %s is unknown (%v)", name, err).but(Warning, "run this as root, outside a container")
	}
	f := found(check, "%s may open %d files", name, limits.OpenFiles)
	if limits.OpenFiles < fewFiles {
		return f.but(Warning, "raise the limit to 1048576 with LimitNOFILE= or ulimit -Hn")
	}
	return f
}
