package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"sync"
	"syscall"
	"time"
)

// subject is a running system whose volumes go through their life. It begins with the full volume bench.
type subject struct {
	*trial
	system
	// names counts the names that were given out.
	names int
	// prepared has the steps that once has made.
	prepared map[string]bool
}

// system is what differs between us and our peers. Its errors end the trial.
type system interface {
	create(volume string, mib int)
	cut(volume, snapshot string)
	clone(volume, snapshot, to string)
	// use makes a volume available to fio.
	use(volume string)
	// overNBD returns the URI of a volume that is in use, which is valid until end is called.
	overNBD(volume string) (uri string, end func())
	// forget empties the caches of data that the servers have beside the kernel's.
	forget()
}

// replicated is a system with three disks and three replicas.
type replicated interface {
	// loseDisk kills a server, and returns when the others serve without it.
	loseDisk()
	// addDisk returns when a server with an empty disk has joined in its place.
	addDisk()
	rebuilt() bool
}

// withSubjects starts our builds and the peer for the store "file", "cluster" or "machines", as far as -server selects them.
func withSubjects(c config, store string, run func([]*subject)) (err error) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	if !c.given["size"] {
		c.sizeMiB = 2048
	}
	if c.dir, err = os.MkdirTemp(c.dir, ""); err != nil {
		return err
	}
	defer os.RemoveAll(c.dir)

	var subjects []*subject
	for i, build := range append(c.builds(), c) {
		s := &subject{trial: &trial{config: build, ctx: ctx, fail: fail}, prepared: map[string]bool{}}
		switch ours := i < len(c.builds()); {
		case ours && c.wants("curve-nbd"):
			s.system = startOurs(s.trial, store)
		case !ours && store == "cluster" && c.wants("Ceph RBD"):
			s.system = startRBD(s.trial, "127.0.0.1")
		case !ours && store == "machines" && c.wants("Ceph RBD") && c.machines == 3 && cephInstalled():
			s.system = startRBD(s.trial, nearHost)
		case !ours && store == "file" && c.wants("qcow2"):
			s.system = startQcow2(s.trial)
		}
		if s.served != nil {
			defer s.stop()
			s.job("bench", fillWrites)
			subjects = append(subjects, s)
		}
	}
	if len(subjects) == 0 {
		fail(fmt.Errorf("no server is called %q", c.server))
	}
	if ctx.Err() == nil {
		run(subjects)
	}
	return context.Cause(ctx)
}

func (s *subject) newName() string {
	s.names++
	return fmt.Sprint("n", s.names)
}

func (s *subject) once(step string, do func()) {
	if !s.prepared[step] {
		s.prepared[step] = true
		do()
	}
}

func (s *subject) full() string { return "bench" }

func (s *subject) thin() string {
	name := s.newName()
	s.create(name, 100<<10)
	return name
}

func (s *subject) afterSnapshot() string {
	s.cut("bench", s.newName())
	return "bench"
}

func (s *subject) newClone() string {
	s.once("base", func() { s.cut("bench", "base") })
	name := s.newName()
	s.clone("bench", "base", name)
	return name
}

// withHistory gives the volume 24 snapshots, with random writes of 16 KiB to 0.5 % of it after each.
func (s *subject) withHistory() string {
	s.once("history", func() {
		for range 24 {
			s.use(s.afterSnapshot())
			s.job("bench", "--rw=randwrite --bs=16k --iodepth=16 --randrepeat=0 --end_fsync=1 --io_size=%dk", s.sizeMiB*5)
		}
		s.sleep(40 * time.Second) // We remove the dirty marks of the new layers by then, which must not slow the peer.
	})
	return "bench"
}

// until waits for a condition, and ends the trial if that takes a quarter of an hour.
func (t *trial) until(what string, done func() bool) {
	for began := time.Now(); t.ok(nil) && !done(); t.sleep(time.Second / 4) {
		if time.Since(began) > 15*time.Minute {
			t.fail(fmt.Errorf("%s: %s does not end", t.name, what))
		}
	}
}

// background starts a program with the variables of the server. end sends it a signal, and waits for it.
func (t *trial) background(sig syscall.Signal, argv ...string) (pid int, end func()) {
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Env, cmd.Stderr, cmd.SysProcAttr = append(os.Environ(), t.env...), os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if !t.ok(nil) || !t.ok(cmd.Start()) {
		return 0, func() {}
	}
	return cmd.Process.Pid, sync.OnceFunc(func() { _, _ = cmd.Process.Signal(sig), cmd.Wait() })
}

// daemon is background for a program that writes a file of its process id when it is ready.
func (t *trial) daemon(program, pidFlag string, args ...string) (pid int, end func()) {
	file := filepath.Join(t.dir, "ready.pid")
	defer os.Remove(file)
	pid, end = t.background(syscall.SIGTERM, append([]string{program, pidFlag, file}, args...)...)
	t.until("the start of "+program, func() bool {
		_, err := os.Stat(file)
		return err == nil
	})
	return pid, end
}
