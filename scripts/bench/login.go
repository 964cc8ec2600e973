package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// The set "login" measures how soon a host is back at a target with many units after a crash of the gateway. All units
// have been written, and every second one is on a pool whose only chunkserver has since been killed. Each round kills the
// gateway under a session, and logs in as soon as the next one accepts connections.

const (
	stoppedPool = "stopped"
	// loginTimeout ends a wait that has hung.
	loginTimeout = 2 * time.Minute
)

// unitClient is a client of a target.
type unitClient interface {
	lightClient
	// use chooses the unit of the next commands. The first one is 0.
	use(unit int)
}

type loginBench struct {
	config
	front   tcpFront
	gateway *server
	host    unitClient
}

func runLogins(c config, front tcpFront, interrupted <-chan os.Signal) (err error) {
	if !c.wants(front.name) {
		fmt.Fprintf(os.Stderr, "login: %s: NOT RUN: it is not called %q\n", front.name, c.server)
		return nil
	}
	b := &loginBench{config: c, front: front}
	if b.gateway, err = front.server("cluster", c); err != nil {
		return err
	}
	defer b.gateway.stop()
	defer b.logOut()
	if err := b.prepare(); err != nil {
		return err
	}
	steps := []struct {
		name  string
		do    func() error
		times []time.Duration
	}{
		{name: "the login", do: b.logIn},
		{name: "a write to the first healthy unit", do: func() error { return b.write(1, 1) }},
		{name: "a write to each healthy unit in turn", do: func() error { return b.write(c.units, 2) }},
	}
	for range c.rounds {
		if len(interrupted) > 0 {
			return errors.New("interrupted")
		}
		if err := b.crash(); err != nil {
			return err
		}
		began := time.Now()
		for i, step := range steps {
			if err := step.do(); err != nil {
				return fmt.Errorf("%s: %w", step.name, err)
			}
			steps[i].times = append(step.times, time.Since(began))
			fmt.Fprintf(os.Stderr, "login: %s: %s: %v\n", front.name, step.name, time.Since(began).Round(time.Millisecond))
		}
	}
	fmt.Printf("\n| %s, %d units, %d on a stopped pool: time to the end of | first round | median | longest |\n|---|---|---|---|\n", front.name, c.units, c.units/2)
	for _, step := range steps {
		sorted := slices.Sorted(slices.Values(step.times))
		fmt.Printf("| %s | %.3f s | %.3f s | %.3f s |\n", step.name, step.times[0].Seconds(), sorted[c.rounds/2].Seconds(), sorted[c.rounds-1].Seconds())
	}
	return nil
}

// prepare leaves the host logged in, and the pool stopped.
func (b *loginBench) prepare() error {
	s := b.gateway
	s.setup = append(s.setup, []string{b.bin, "pool", "create", stoppedPool, "--replicas", "1", "--mds", s.mds})
	if err := s.start(); err != nil {
		return err
	}
	disk := exec.Command(b.bin, "chunkserver", "--pool", stoppedPool, "--data-dir", filepath.Join(b.dir, stoppedPool), "--mds", s.mds,
		"--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0", "--log-level", "error")
	disk.Env, disk.Stderr, disk.SysProcAttr = append(os.Environ(), s.env...), os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := disk.Start(); err != nil {
		return err
	}
	defer func() { _, _ = disk.Process.Kill(), disk.Wait() }()
	if err := b.addUnits(); err != nil {
		return err
	}
	if err := b.logIn(); err != nil {
		return err
	}
	return b.write(b.units, 1)
}

// addUnits adds all but the first, which the gateway has from its setup.
func (b *loginBench) addUnits() error {
	ctx := context.Background()
	gateway, err := control.Dial(ctx, b.gateway.control)
	if err != nil {
		return err
	}
	defer gateway.Close()
	for i := 1; i < b.units && err == nil; i++ {
		spec := backend.VolumeSpec{Name: fmt.Sprint("unit", i), Size: b.gateway.size, Pool: []string{"", stoppedPool}[i%2]}
		_, err = gateway.CreateVolume(ctx, spec)
		for began := time.Now(); i == 1 && err != nil && time.Since(began) < loginTimeout; { // the new pool is not ready yet
			time.Sleep(100 * time.Millisecond)
			_, err = gateway.CreateVolume(ctx, spec)
		}
		if err == nil {
			const nextFree = -1
			_, err = gateway.AddUnit(ctx, &controlpb.AddUnitRequest{Target: b.front.target, Volume: spec.Name, Number: nextFree})
		}
	}
	return err
}

// crash returns when the portal of the next gateway is open.
func (b *loginBench) crash() error {
	s := b.gateway
	_, _ = s.cmd.Process.Kill(), s.cmd.Wait()
	b.logOut()
	if err := s.launch(); err != nil {
		return err
	}
	return s.waitPortal()
}

func (b *loginBench) logIn() error {
	host, err := b.front.dial(b.gateway.portal)
	if err == nil {
		b.host = host.(unitClient)
	}
	return err
}

func (b *loginBench) logOut() {
	if b.host != nil {
		b.host.Close()
	}
}

// write writes a block to the units below end, in steps from the first.
func (b *loginBench) write(end, step int) error {
	began := time.Now()
	defer time.AfterFunc(loginTimeout, b.host.Close).Stop()
	for unit := 0; unit < end; unit += step {
		b.host.use(unit)
		if err := doBlock(b.host, true); err != nil {
			return fmt.Errorf("write to unit %d, %v after the first: %w", unit, time.Since(began).Round(time.Second), err)
		}
	}
	return nil
}
