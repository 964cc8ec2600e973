package playground

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/internal/process"
)

// clusterOf has one chunkserver, which is a shell that runs script and has said something.
func clusterOf(t *testing.T, script string) (*Cluster, *process.Child) {
	t.Helper()
	f := sampleFile()
	c := makeCluster(t, f)
	log := filepath.Join(t.TempDir(), "log")
	child, err := process.Start("/bin/sh", []string{"-c", script}, c.Dir, log)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := child.Signal(syscall.SIGKILL); err != nil && !errors.Is(err, process.ErrEnded) {
			t.Error(err)
		}
		<-child.Exited
	})
	for said := []byte(nil); len(said) == 0; time.Sleep(time.Millisecond) {
		if said, err = os.ReadFile(log); err != nil {
			t.Fatal(err)
		}
	}
	f.Members[1].Process = child.ID
	if err := c.save(f); err != nil {
		t.Fatal(err)
	}
	return c, child
}

// TestACopyOfAClusterLeavesTheServersAlone: they are the original's, which may have been moved.
func TestACopyOfAClusterLeavesTheServersAlone(t *testing.T) {
	c, server := clusterOf(t, "echo up; exec sleep 1000")
	twin := &Cluster{Dir: filepath.Join(t.TempDir(), "copy")}
	if err := os.CopyFS(twin.Dir, os.DirFS(c.Dir)); err != nil {
		t.Fatal(err)
	}
	if err := twin.Purge(t.Context(), syscall.SIGKILL); err != nil || !server.Alive() {
		t.Errorf("purge of the copy: %v; the server runs: %t", err, server.Alive())
	}
	moved := &Cluster{Dir: filepath.Join(t.TempDir(), "moved")}
	if err := os.Rename(c.Dir, moved.Dir); err != nil {
		t.Fatal(err)
	}
	if err := moved.Stop(t.Context(), syscall.SIGTERM, "cs1"); err != nil || server.Alive() {
		t.Errorf("stop after a move: %v; the server runs: %t", err, server.Alive())
	}
}

func TestStopWakesAStoppedServer(t *testing.T) {
	c, server := clusterOf(t, "echo up; exec sleep 1000")
	if err := server.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	if err := c.Stop(t.Context(), syscall.SIGTERM, "cs1"); err != nil || server.Alive() {
		t.Errorf("%v; alive %t", err, server.Alive())
	}
	var notes bytes.Buffer
	c.Notes = &notes
	if err := c.Stop(t.Context(), syscall.SIGTERM, "cs1"); err != nil || notes.String() != "cs1 does not run\n" {
		t.Errorf("a second stop: %v, %q", err, notes.String())
	}
}

func TestStopThatTakesTooLongSaysWhoIsLeft(t *testing.T) {
	c, _ := clusterOf(t, "trap '' TERM; echo deaf; exec sleep 1000")
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	err := c.Stop(ctx, syscall.SIGTERM)
	if err == nil || !strings.Contains(err.Error(), "cs1") || !strings.Contains(err.Error(), "--kill") {
		t.Errorf("got %v, want one that names cs1 and --kill", err)
	}
}
