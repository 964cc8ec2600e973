package main

import (
	"github.com/urfave/cli/v2"
	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
)

// openChunksFlag is what every process takes that keeps chunks in files.
func openChunksFlag() cli.Flag {
	return &cli.IntFlag{
		Name: "max-open-chunks", Usage: "keep the files of at most `N` chunks, 16 MiB each, open; work spread over more than that is slower",
		DefaultText: "half the limit of open files (ulimit -n), at most 65536", EnvVars: cmdline.Env("max-open-chunks"),
	}
}

// maxOpenChunks reads the flag; 0 is the default.
func maxOpenChunks(ctx *cli.Context) (int, error) {
	n := ctx.Int("max-open-chunks")
	if !ctx.IsSet("max-open-chunks") {
		return 0, nil
	}
	if n < 1 {
		return 0, usage.Errorf("--max-open-chunks %d: give 1 or more", n)
	}
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err == nil && uint64(n) >= limit.Cur {
		return 0, usage.Errorf("--max-open-chunks %d: this process may open %d files, and needs some for clients: raise the limit (ulimit -Hn, LimitNOFILE= of systemd) or give less", n, limit.Cur)
	}
	return n, nil
}
