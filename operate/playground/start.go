package playground

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/internal/process"
	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	// maxLogTail is how much of a server's log is read to find out what it says,
	// in bytes.
	maxLogTail = 64 << 10
)

// ErrNotReady means that the context's deadline passed before everything was ready. Servers that were started keep
// running.
var ErrNotReady = errors.New("degraded: not in time")

// ExitError is a server that ended before it was ready.
type ExitError struct {
	ID string
	// Code is the program's exit code, -1 for a signal.
	Code int
	// Said is the last line of LogFile.
	Said, LogFile string
}

func (e *ExitError) Error() string {
	return fmt.Sprintf("%s ended with exit code %d: %s; see %s", e.ID, e.Code, e.Said, e.LogFile)
}

// starter starts servers of a cluster that nobody else changes.
type starter struct {
	*Cluster
	file *file
}

// started is a server just started, or one that ran already (child nil).
type started struct {
	*member
	child *process.Child
	// logFrom is where its log began this time, in bytes.
	logFrom int64
}

// start starts one server if it does not run.
func (s *starter) start(m *member) (started, error) {
	one := started{member: m}
	if m.Process.Alive() {
		return one, nil
	}
	logFile := s.logFile(m)
	if info, err := os.Stat(logFile); err == nil && info.Size() <= process.MaxLogBytes {
		one.logFrom = info.Size()
	}
	program, err := exec.LookPath(s.Program)
	if err == nil {
		program, err = filepath.Abs(program) // it starts in another directory
	}
	if err != nil {
		return one, fmt.Errorf("start %s: %w", m.ID, err)
	}
	settings, err := s.file.tlsSettings()
	if err == nil {
		one.child, err = process.Start(program, s.serverArgs(m), s.Path(), logFile, append(settings, s.share())...)
	}
	if err != nil {
		return one, fmt.Errorf("start %s: %w", m.ID, err)
	}
	m.Process = one.child.ID
	// No command could find a process that cluster.json does not list, and a note to a closed pipe ends this program.
	err = s.save(s.file)
	s.note("started %s, pid %d", m.ID, m.Process.PID)
	return one, err
}

// share returns the GOMAXPROCS setting that gives each chunkserver its share of the processors. Otherwise each would
// wake idle threads on all processors, and slow the others down. The cost is that a single busy server cannot use them
// all.
func (s *starter) share() string {
	n := runtime.GOMAXPROCS(0) / max(1, len(s.file.of(roleChunkserver)))
	return fmt.Sprintf("GOMAXPROCS=%d", max(1, n))
}

// serverArgs returns the command line of a server. It disables the user's configuration file, whose settings cannot
// suit all servers at once.
func (s *starter) serverArgs(m *member) []string {
	args := []string{"--config", os.DevNull, "--data-dir", s.Path(m.ID), "--listen", m.Address}
	if s.file.Metrics {
		args = append(args, "--http-listen", m.HTTPAddress)
	}
	if m.Role == roleMDS {
		if s.joins(m) {
			args = append(args, "--join", strings.Join(s.file.mdsAddresses(), ","))
		}
		return append([]string{"mds"}, append(args,
			"--copysets", fmt.Sprint(s.file.Copysets),
			"--replicas", fmt.Sprint(s.file.Replicas),
			"--min-servers", fmt.Sprint(len(s.file.of(roleChunkserver))))...)
	}
	args = append([]string{"chunkserver"}, append(args,
		"--mds", strings.Join(s.file.mdsAddresses(), ","),
		"--peer-listen", m.PeerAddress,
		// They share this machine, so a zone for each keeps `cluster explain` from asking for moves.
		"--zone", m.ID)...)
	return append(args, s.file.ChunkserverFlags...)
}

// startAll starts those of the named members that do not run; no ids mean all. The MDS start first, since the
// chunkservers need them. A server that fails to start does not stop the others, which may work without it.
func (s *starter) startAll(ctx context.Context, ids ...string) error {
	wanted, err := s.file.members(ctx, ids)
	if err != nil {
		return err
	}
	var failed []error
	var late []started
	var chunkservers []*member
	first, cancel := context.WithTimeout(ctx, timeLeft(ctx)/2)
	defer cancel()
	for _, m := range wanted {
		if m.Role == roleChunkserver {
			chunkservers = append(chunkservers, m)
			continue
		}
		one, err := s.start(m)
		if err == nil {
			err = s.awaitReady(first, one)
		}
		if first.Err() != nil && errors.Is(err, ErrNotReady) {
			late = append(late, one)
			continue
		}
		failed = append(failed, err)
	}
	failed = append(failed, s.startAndWait(ctx, chunkservers...))
	for _, one := range late {
		failed = append(failed, s.awaitReady(ctx, one))
	}
	return errors.Join(failed...)
}

// timeLeft is how long ctx lasts.
func timeLeft(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return time.Until(deadline)
	}
	return time.Hour
}

// startAndWait starts servers together and waits until all are ready that can be.
func (s *starter) startAndWait(ctx context.Context, members ...*member) error {
	var failed []error
	var all []started
	for _, m := range members {
		one, err := s.start(m)
		if err != nil {
			failed = append(failed, err)
			continue
		}
		all = append(all, one)
	}
	for _, one := range all {
		failed = append(failed, s.awaitReady(ctx, one))
	}
	return errors.Join(failed...)
}

// awaitReady waits until the server has said where it listens.
func (s *starter) awaitReady(ctx context.Context, m started) (err error) {
	if m.child == nil {
		return nil
	}
	ready := fmt.Appendf(nil, "\nlistening %s ", m.Role)
	var log []byte
	for range waits.Polls(ctx) {
		if log, err = readTail(s.logFile(m.member), m.logFrom); err != nil {
			return fmt.Errorf("wait for %s: %w", m.ID, err)
		}
		if bytes.Contains(append([]byte("\n"), log...), ready) {
			return nil
		}
		if err := s.exited(m); err != nil {
			return err
		}
	}
	return notInTime(ctx, fmt.Sprintf("%s is not ready: it said %q; see %s", m.ID, lastLine(log), s.logFile(m.member)))
}

// exited says how a server ended, if it has.
func (s *starter) exited(m started) error {
	if m.child == nil || !waits.IsClosed(m.child.Exited) {
		return nil
	}
	log, err := readTail(s.logFile(m.member), m.logFrom)
	if err != nil {
		log = []byte(err.Error())
	}
	return &ExitError{ID: m.ID, Code: m.child.ExitCode, Said: lastLine(log), LogFile: s.logFile(m.member)}
}

// notInTime returns the error for a wait that ctx has ended.
func notInTime(ctx context.Context, what string) error {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return fmt.Errorf("%w: %s", ErrNotReady, what)
	}
	return fmt.Errorf("%w: %s", ctx.Err(), what)
}

// readTail reads a log from an offset on, or its end if that is too much.
func readTail(name string, from int64) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	from = max(from, info.Size()-maxLogTail)
	return io.ReadAll(io.NewSectionReader(f, from, maxLogTail))
}

func lastLine(log []byte) string {
	lines := strings.Split(strings.TrimSpace(string(log)), "\n")
	return lines[len(lines)-1]
}
