package main

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
)

// curveServer returns a gateway to a running CurveBS cluster. It creates a volume of the user CURVEBS_USER there,
// and moves that volume to the recycle bin at the end. Its CPU time is that of the gateway alone.
func curveServer(c config, mds string) *server {
	const leastGiB = 10 // of a CurveBS volume
	user, base := cmp.Or(os.Getenv("CURVEBS_USER"), "bench"), filepath.Join(c.dir, "curvebs")
	s := &server{name: "CurveBS", socket: base + ".sock", export: fmt.Sprintf("%s/bench-%d", user, os.Getpid()), steady: true}
	s.env = []string{"CURVE_CONTROL=unix:" + base + "-control.sock"}
	s.argv = []string{c.bin, "serve", "--curve-mds", mds, "--curve-user", user, "--data-dir", base, "--nbd-listen", "unix:" + s.socket, "--log-level", "warn"}
	s.setup = [][]string{{c.bin, "volume", "create", s.export, "--size", fmt.Sprintf("%dG", max(leastGiB, (c.sizeMiB+1023)>>10))}}
	s.cleanup = []string{c.bin, "volume", "rm", s.export}
	return s
}
