package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// The database has PostgreSQL's default settings, and 300 MiB of tables, which is more than its shared buffers.
const pgScale, pgClients = "20", "8"

func (s *subject) database() string {
	s.once("database", func() {
		s.create("db", 4096)
		s.use("db")
		s.withDatabase("db", true, func(dir string) { s.postgres(dir, "pgbench", "-i", "-s", pgScale) })
	})
	return "db"
}

// pgbench includes the checkpoint that writes its changes to the tables.
func (s *subject) pgbench(volume string, length time.Duration) result {
	var t tally
	s.emptyCaches()
	s.withDatabase(volume, false, func(dir string) {
		s.count(&t, func() {
			began := time.Now()
			s.postgres(dir, "pgbench", "-n", "-c", pgClients, "-M", "prepared", "-T", fmt.Sprintf("%.0f", max(1, length.Seconds())), "--log")
			s.postgres(dir, "psql", "-c", "checkpoint")
			t.took = time.Since(began)
		})
		var millis []float64
		logs, _ := filepath.Glob(dir + "/pgbench_log.*")
		for _, log := range logs {
			text, err := os.ReadFile(log)
			s.ok(err)
			for line := range strings.Lines(string(text)) {
				var client, number, micros float64
				_, err := fmt.Sscan(line, &client, &number, &micros)
				s.ok(err)
				millis = append(millis, micros/1000)
			}
		}
		t.requests, t.p99Millis = float64(len(millis)), percentile99(millis)
	})
	return t.result()
}

// withDatabase runs PostgreSQL on ext4 on a volume. The block device is a loop device with direct IO on nbdfuse, which
// needs no NBD driver in the kernel, and is the same for all systems. dir has the server's socket.
func (s *subject) withDatabase(volume string, format bool, use func(dir string)) {
	dir, err := os.MkdirTemp("", "pgbench")
	if !s.ok(err) {
		return
	}
	defer os.RemoveAll(dir)
	s.ok(errors.Join(os.Chown(dir, nobody, nobody), os.Mkdir(dir+"/fuse", 0o700), os.Mkdir(dir+"/ext4", 0o700)))
	uri, endNBD := s.overNBD(volume)
	defer endNBD()
	_, endFuse := s.daemon("nbdfuse", "--pidfile", "--connections", "1", dir+"/fuse", uri)
	defer endFuse()
	out, _ := s.output("losetup", "--direct-io=on", "--show", "--find", dir+"/fuse/nbd")
	device := strings.TrimSpace(string(out))
	if device == "" {
		return
	}
	defer func() { s.ok(s.command("losetup", "--detach", device)) }()
	if format {
		s.output("mkfs.ext4", "-q", "-E", fmt.Sprintf("root_owner=%d:%[1]d,nodiscard,lazy_itable_init=0,lazy_journal_init=0", nobody), device)
	}
	defer func() { s.ok(os.NewSyscallError("unmount ext4", syscall.Unmount(dir+"/ext4", 0))) }()
	if !s.ok(syscall.Mount(device, dir+"/ext4", "ext4", 0, "")) {
		return
	}
	if format {
		s.postgres(dir, "initdb")
	}
	s.postgres(dir, "pg_ctl", "start", "-l", "server.log", "-o", "-h '' -k "+dir)
	defer s.stopPostgres(dir)
	use(dir)
}

// stopPostgres returns when the server's process has ended. pg_ctl waits only until the server has removed its pid file, and
// for a moment after that the server still keeps the file system from being unmounted.
func (s *subject) stopPostgres(dir string) {
	var pid int
	text, _ := os.ReadFile(dir + "/ext4/data/postmaster.pid") // pg_ctl reports a server that does not run.
	_, _ = fmt.Sscan(string(text), &pid)
	process, err := unix.PidfdOpen(pid, 0)
	s.postgres(dir, "pg_ctl", "stop")
	if err != nil {
		s.ok(os.NewSyscallError("pidfd_open", err))
		return
	}
	defer unix.Close(process)
	for err = unix.EINTR; err == unix.EINTR; {
		_, err = unix.Poll([]unix.PollFd{{Fd: int32(process), Events: unix.POLLIN}}, int(time.Minute.Milliseconds()))
	}
}

// nobody is the user of PostgreSQL, which refuses to be root.
const nobody = 65534

// postgres runs one of PostgreSQL's programs. It does so after an error too, so that the server is stopped.
func (s *subject) postgres(dir, program string, args ...string) {
	if found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/" + program); len(found) > 0 {
		program = found[0]
	}
	cmd := exec.Command(program, args...)
	cmd.Dir, cmd.Env = dir, []string{"PGDATA=" + dir + "/ext4/data", "PGHOST=" + dir, "PGDATABASE=postgres", "PGUSER=nobody"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	if out, err := cmd.CombinedOutput(); err != nil {
		s.fail(fmt.Errorf("%v: %w: %s", cmd, err, out))
	}
}
