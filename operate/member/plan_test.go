package member

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/testkit"
)

func TestInterruptedPlanIsUndoneBackwardsUntilAnUndoFails(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	var done []string
	note := func(what string, result error) action {
		return func(ctx context.Context) error {
			done = append(done, what)
			if ctx.Err() != nil {
				t.Errorf("%s has no time", what)
			}
			return result
		}
	}
	p := &Plan{say: func(string) {}}
	p.add(note("a", nil), note("-a", nil), "first")
	p.add(note("b", nil), note("-b", errPlanted), "second")
	p.add(note("c", nil), nil, "third")
	p.add(func(context.Context) error { interrupt(); return nil }, note("-d", nil), "fourth")
	p.add(note("e", nil), note("-e", nil), "fifth")
	err := p.Run(ctx)
	if got := strings.Join(done, " "); got != "a b c -d -b" || err == nil || !strings.Contains(err.Error(), `up to "second" stay`) {
		t.Errorf("it did %s, and says %v", got, err)
	}
}

func TestUnitsKeepTheirStateAtBootAndAFailureShowsTheLog(t *testing.T) {
	dir := t.TempDir()
	testkit.InstallProgram(t, dir+"/systemctl", []byte(`#!/bin/sh
case "$0 $*" in
*journalctl*) echo "the port is taken" ;;
*restart*broken) exit 1 ;;
*ActiveState*starting) echo activating ;;
*ActiveState*) echo active ;;
*MainPID*) echo 42 ;;
*) echo "$*" >>"$PATH/calls" ;;
esac
`))
	must(t, os.Symlink("systemctl", dir+"/journalctl"))
	t.Setenv("PATH", dir)
	ctx, s := t.Context(), Systemd{}
	must(t, errors.Join(s.Start(ctx, "a"), s.Stop(ctx, "b")))
	if calls, _ := os.ReadFile(dir + "/calls"); strings.ReplaceAll(string(calls), " --quiet", "") != "enable a\nrestart a\ndisable --now b\n" {
		t.Errorf("systemctl got\n%s", calls)
	}
	if ready, starting := s.PID(ctx, "a"), s.PID(ctx, "starting"); ready != 42 || starting != 0 {
		t.Errorf("a unit that is ready has the process %d, and one that starts %d", ready, starting)
	}
	if err := s.Start(ctx, "broken"); err == nil || !strings.Contains(err.Error(), "the port is taken") {
		t.Errorf("a start that fails: %v", err)
	}
}
