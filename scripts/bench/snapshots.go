package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"
)

// The set "snapshots" measures what snapshots, clones and rollbacks cost: on one machine, on a cluster, and with
// Ceph RBD. Only one of them runs at a time, since each has work left in the background.

type snapshotWorkload struct {
	name string
	run  func(*trial)
}

var snapshotWorkloads = []snapshotWorkload{
	{"first", (*trial).firstWrites}, {"read", (*trial).readsBelow}, {"clone", (*trial).clones},
	{"rollback", (*trial).rollback}, {"cut", (*trial).cuts}, {"rm", (*trial).removal},
}

// served is a server under another name than the field of config.
type served = server

// trial measures one server. After the first error, its methods do nothing.
type trial struct {
	config
	*served
	ctx  context.Context
	fail context.CancelCauseFunc
}

func runSnapshots(c config, interrupted <-chan os.Signal) error {
	ctx, fail := context.WithCancelCause(context.Background())
	defer fail(nil)
	go func() {
		select {
		case <-interrupted:
			fail(errors.New("interrupted"))
		case <-ctx.Done():
		}
	}()
	chosen := slices.DeleteFunc(slices.Clone(snapshotWorkloads), func(w snapshotWorkload) bool {
		return c.workload != "" && !slices.Contains(strings.Split(c.workload, ","), w.name)
	})
	kinds := slices.DeleteFunc([]string{"file", "cluster", "Ceph"}, func(kind string) bool { return !c.wants(kind) })
	if len(chosen) == 0 || len(kinds) == 0 {
		return errors.New("the set snapshots has -workload cut,first,read,clone,rollback,rm and -server file,cluster,Ceph")
	}
	fmt.Println("| server | what | goal | measured |\n|---|---|---|---|")
	for _, w := range chosen {
		for _, kind := range kinds {
			if kind == "Ceph" && w.name != "cut" {
				continue
			}
			(&trial{config: c, ctx: ctx, fail: fail}).measure(kind, w)
			if ctx.Err() != nil {
				return fmt.Errorf("%s on %s: %w", w.name, kind, context.Cause(ctx))
			}
		}
	}
	return nil
}

// measure runs a workload on a new server, which has the empty volume bench.
func (t *trial) measure(kind string, w snapshotWorkload) {
	var err error
	if t.dir, err = os.MkdirTemp(t.dir, ""); !t.ok(err) {
		return
	}
	defer syscall.Sync()
	defer os.RemoveAll(t.dir)
	t.served = cephServer(t.config)
	if kind != "Ceph" {
		servers, err := serversOf(kind, t.config)
		if !t.ok(err) {
			return
		}
		t.served = servers[0]
	}
	defer t.stop()
	if t.ok(t.start()) {
		w.run(t)
	}
}

func (t *trial) ok(err error) bool {
	if err != nil {
		t.fail(err)
	}
	return t.ctx.Err() == nil
}

func (t *trial) report(what, goal, format string, args ...any) {
	if t.ok(nil) {
		fmt.Printf("| %s | %s | %s | %s |\n", t.name, what, goal, fmt.Sprintf(format, args...))
	}
}

func (t *trial) sleep(d time.Duration) {
	select {
	case <-time.After(d):
	case <-t.ctx.Done():
	}
}

// output runs a program, and returns what it prints and how many seconds it takes.
func (t *trial) output(program string, args ...string) ([]byte, float64) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(t.ctx, program, args...)
	cmd.Env, cmd.Stderr = append(append(os.Environ(), "CURVE_CONTROL_TIMEOUT=5m"), t.env...), &stderr
	began := time.Now()
	out, err := cmd.Output()
	if err != nil {
		t.fail(fmt.Errorf("%v: %w: %s", cmd, err, &stderr))
	}
	return out, time.Since(began).Seconds()
}

// volume runs a command for volumes, and returns its seconds.
func (t *trial) volume(format string, args ...any) float64 {
	_, seconds := t.output(t.bin, strings.Fields("volume "+fmt.Sprintf(format, args...))...)
	return seconds
}

func (t *trial) snapshot(volume string, n int) (seconds float64) {
	if t.startCeph != nil {
		_, seconds = t.output("rbd", "snap", "create", fmt.Sprintf("%s@s%d", volume, n))
		return seconds
	}
	return t.volume("snapshot create %s@s%d", volume, n)
}

// used returns the bytes that one replica of a volume takes.
func (t *trial) used(volume string) float64 {
	var v struct {
		AllocatedBytes float64 `json:"allocated_bytes"`
	}
	out, _ := t.output(t.bin, "volume", "du", volume, "-o", "json")
	t.ok(json.Unmarshal(out, &v))
	return v.AllocatedBytes
}
