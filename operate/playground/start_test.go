package playground

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit"
)

// program is a server that says that it is ready, unless its data directory has a file "broken" or
// "removed", which end it, or "slow".
const program = `#!/bin/sh
if [ -e "$5/broken" ]; then echo "its disk is gone"; exit 1; fi
if [ -e "$5/removed" ]; then echo "this MDS was removed"; exit 3; fi
if [ ! -e "$5/slow" ]; then echo "listening $1 here"; fi
exec sleep 1000
`

// programCluster is a cluster whose servers are that program, and have started before.
func programCluster(t *testing.T, f *file) *Cluster {
	t.Helper()
	f.TLSDir = t.TempDir()
	c := makeCluster(t, f)
	c.Program = filepath.Join(t.TempDir(), "curve-nbd")
	testkit.InstallProgram(t, c.Program, []byte(program))
	for _, m := range f.Members {
		if err := os.Mkdir(c.Path(m.ID), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() {
		if err := c.Stop(context.Background(), syscall.SIGKILL); err != nil {
			t.Error(err)
		}
	})
	return c
}

// has gives a server's data directory a file that the program looks for.
func (c *Cluster) has(t *testing.T, server, what string) {
	t.Helper()
	if err := os.WriteFile(c.Path(server, what), nil, 0o600); err != nil {
		t.Fatal(err)
	}
}

// TestStartStartsAllThatCan, and says who did not start, and why.
func TestStartStartsAllThatCan(t *testing.T) {
	for _, c := range []struct {
		name, server, fault string
		testTimeout         time.Duration
		says                []string
	}{
		{"MDS ends", "mds1", "broken", time.Minute, []string{"mds1", "its disk is gone"}},
		{"MDS is not ready", "mds1", "slow", 2 * time.Second, []string{"mds1 is not ready"}},
		{"chunkserver ends", "cs1", "broken", time.Minute, []string{"cs1", "its disk is gone"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			cluster := programCluster(t, sampleFile())
			cluster.has(t, c.server, c.fault)
			ctx, cancel := context.WithTimeout(t.Context(), c.testTimeout)
			defer cancel()
			err := cluster.Start(ctx)
			for _, part := range c.says {
				if err == nil || !strings.Contains(err.Error(), part) {
					t.Errorf("error %v: want it to say %q", err, part)
				}
			}
			if c.fault == "slow" && !errors.Is(err, ErrNotReady) {
				t.Errorf("error %v, want ErrNotReady", err)
			}
			mds, chunkservers, err := cluster.Servers()
			if err != nil {
				t.Fatal(err)
			}
			for _, s := range append(mds, chunkservers...) {
				if runs := s.PID != 0; runs != (s.ID != c.server || c.fault == "slow") {
					t.Errorf("%s runs: %t", s.ID, runs)
				}
			}
		})
	}
}

// TestRemovedMDSJoinAnew on an empty directory; what they had is set aside.
func TestRemovedMDSJoinAnew(t *testing.T) {
	f := sampleFile()
	f.addMDS([]int{6702, 6703, 6704, 6705})
	c := programCluster(t, f)
	c.has(t, "mds1", "removed") // it must not found another cluster
	s := &starter{c, f}
	var all []started
	for _, m := range f.of(roleMDS) {
		one, err := s.start(m)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, one)
	}
	<-all[0].child.Exited
	if err := s.rejoinRemoved(t.Context(), all); err != nil {
		t.Fatal(err)
	}
	for _, one := range all {
		if !one.Process.Alive() {
			t.Errorf("%s does not run", one.ID)
		}
	}
	if _, err := os.Stat(c.Path("mds1.removed", "removed")); err != nil {
		t.Errorf("its former directory: %v", err)
	}
	if args := strings.Join(s.serverArgs(all[0].member), " "); !strings.Contains(args, "--join") {
		t.Errorf("it founds a cluster of its own: %s", args)
	}
	all[0].child = nil // another command has started it
	if err := all[0].Process.Signal(syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	if err := all[0].Process.AwaitExit(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := s.rejoinRemoved(t.Context(), all); err != nil || !all[0].Process.Alive() {
		t.Errorf("one that ended by itself is not started again: %v", err)
	}
}

type writerFunc func(line []byte)

func (f writerFunc) Write(line []byte) (int, error) {
	f(line)
	return len(line), nil
}

// Printing a note ends the program if the reader of its output has left.
func TestServerIsListedBeforeItsStartIsPrinted(t *testing.T) {
	c := programCluster(t, sampleFile())
	printed := 0
	c.Notes = writerFunc(func(line []byte) {
		mds, chunkservers, err := c.Servers()
		testkit.Must(t, err)
		for _, s := range append(mds, chunkservers...) {
			if string(line) == fmt.Sprintf("started %s, pid %d\n", s.ID, s.PID) {
				printed++
			}
		}
	})
	testkit.Must(t, c.Start(t.Context()))
	if want := len(sampleFile().Members); printed != want {
		t.Errorf("%d of %d servers were listed when their start was printed", printed, want)
	}
}
