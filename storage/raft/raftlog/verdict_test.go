package raftlog_test

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

// damagedAtStart returns the groups that a start finds damaged, and disks as a power cut at each of its steps leaves them.
func damagedAtStart(t *testing.T, fsys *crashfs.FS, opts raftlog.Options, cutsPerStep int) (damaged []backend.CopysetID, cuts []*crashfs.FS) {
	t.Helper()
	var mu sync.Mutex
	fsys.OnCall(func(c crashfs.Call) error {
		mu.Lock()
		defer mu.Unlock()
		for i := 0; i < cutsPerStep && c.Op.Changes(); i++ {
			cuts = append(cuts, fsys.Crash(uint64(len(cuts))))
		}
		return nil
	})
	l := mustOpen(t, fsys, opts)
	damaged = slices.Sorted(maps.Keys(l.Damaged()))
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	return damaged, cuts
}

func TestDamageIsRememberedIfTheStartThatFindsItIsInterrupted(t *testing.T) {
	w, opts := writeLog(t, 4), smallOptions()
	opts.Expected = slices.Collect(maps.Keys(w.want))
	harms := map[string]func(*crashfs.FS, string) error{
		"is lost":       (*crashfs.FS).Remove,
		"has no header": func(f *crashfs.FS, p string) error { return errors.Join(f.Wipe(p, 0, 512), f.Wipe(p, 4096, 512)) },
		"rots":          func(f *crashfs.FS, p string) error { return f.Flip(p, 10_000, 1) },
	}
	for how, harm := range harms {
		found := 0
		for _, suffix := range append([]string{"", ".segment"}, w.files...) {
			fsys := w.fs.Crash(1)
			for _, path := range w.files {
				if !strings.HasSuffix(path, suffix) {
					continue
				}
				if err := errors.Join(harm(fsys, path), fsys.SyncDir(logDir)); err != nil {
					t.Fatal(err)
				}
			}
			want, cuts := damagedAtStart(t, fsys, opts, 3)
			found += len(want)
			for i, cut := range cuts {
				if got, _ := damagedAtStart(t, cut, opts, 0); !slices.Equal(got, want) {
					t.Errorf("*%s %s: after power cut %d the damaged groups are %v, want %v", suffix, how, i, got, want)
					break
				}
			}
		}
		if found == 0 {
			t.Errorf("no group is damaged when a file %s", how)
		}
	}
}
