package image

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
	"unicode"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/nbd/image/internal/layout"
)

const (
	// startLimit is how long a new qemu-nbd may take to accept a connection.
	startLimit = 30 * time.Second
	// maxComplaint bounds what is kept of its error messages, in bytes.
	maxComplaint = 4 << 10
)

// qemu is an image in any format, served by a private qemu-nbd. That process ends with its last client, even if this
// process is killed.
type qemu struct {
	*Export
	process  *os.Process
	dir      string // of the socket
	exited   chan struct{}
	exitErr  error // once exited is closed
	complain stderrBuffer
}

// openQEMU serves the image in f. Call check before.
func openQEMU(ctx context.Context, f *os.File, format string, writable bool) (*qemu, error) {
	program, err := tool("qemu-nbd")
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "curve-nbd-")
	if err != nil {
		return nil, err
	}
	q := &qemu{dir: dir, exited: make(chan struct{})}
	socket := filepath.Join(dir, "nbd.sock")
	args := []string{"--socket", socket, "--shared", fmt.Sprint(connections)}
	if writable {
		args = append(args, "--discard", "unmap")
	} else {
		args = append(args, "--read-only")
	}
	cmd := exec.Command(program, append(args, blockdev(f, format))...)
	cmd.ExtraFiles = []*os.File{f} // descriptor 3: the file that was checked, whatever has its name now
	cmd.Stderr = &q.complain
	// qemu-nbd allocates a buffer for each request. By default, glibc would get each from the kernel, page by page.
	cmd.Env = append(os.Environ(), fmt.Sprint("MALLOC_MMAP_THRESHOLD_=", workers*pieceSize), fmt.Sprint("MALLOC_TRIM_THRESHOLD_=", 4*workers*pieceSize))
	// In a process group of its own: Ctrl-C must not end it before this process does.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	if err := cmd.Start(); err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	q.process = cmd.Process
	go func() { // ends with the process
		q.exitErr = cmd.Wait()
		close(q.exited)
	}()
	if q.Export, err = q.connect(ctx, socket); err != nil {
		return nil, errors.Join(err, q.kill())
	}
	return q, nil
}

// blockdev makes QEMU open the file in this format, without a backing file.
func blockdev(f *os.File, format string) string {
	file := map[string]any{"driver": "file", "filename": "/dev/fd/3"}
	if info, err := f.Stat(); err == nil && info.Mode()&os.ModeDevice != 0 {
		file["driver"] = "host_device"
	}
	b, _ := json.Marshal(map[string]any{"driver": format, "backing": nil, "file": file}) // strings always marshal
	return "json:" + string(b)
}

// wholeImage returns backend.ErrInvalid if an image is damaged or was cut short, for example by an interrupted
// download. QEMU would read the missing part as zeros.
func wholeImage(ctx context.Context, f *os.File, format string) error {
	const leaksSpace, cannotTell = 3, 63 // exit codes of qemu-img check
	if err := notWritten(f); err != nil {
		return err
	}
	if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
		if err := layout.Check(format, f, info.Size()); err != nil {
			return damaged(format, err)
		}
	}
	program, err := tool("qemu-img")
	if err != nil {
		return err
	}
	var complain stderrBuffer
	cmd := exec.CommandContext(ctx, program, "check", "-q", blockdev(f, format))
	cmd.ExtraFiles, cmd.Stdout, cmd.Stderr = []*os.File{f}, &complain, &complain
	err = cmd.Run()
	if code := cmd.ProcessState.ExitCode(); err == nil || code == leaksSpace || code == cannotTell {
		return nil
	}
	if err = complain.err(err); errors.Is(err, backend.ErrBusy) || ctx.Err() != nil {
		return err
	}
	switch said := err.Error(); {
	case strings.Contains(said, "log that needs to be replayed"):
		return fmt.Errorf("%w: the vhdx image was not closed, and has a log to replay: make a copy, run `qemu-img check -r all COPY`, and import the copy", backend.ErrInvalid)
	case format == "vhdx" && strings.Contains(said, "not supported"), format == "vdi" && strings.Contains(said, "non-NULL"):
		return fmt.Errorf("%w: QEMU cannot read this %s image (%w), probably because it is a differencing disk. %s", backend.ErrInvalid, format, err, mergeIt)
	}
	return damaged(format, err)
}

func (q *qemu) connect(ctx context.Context, socket string) (e *Export, err error) {
	ctx, cancel := context.WithTimeout(ctx, startLimit)
	defer cancel()
	for range waits.Polls(ctx) {
		if e, err = OpenExport(ctx, client.Target{Network: "unix", Address: socket}); err == nil {
			return e, nil
		}
		if waits.IsClosed(q.exited) {
			return nil, q.complain.err(q.exitErr)
		}
	}
	return nil, fmt.Errorf("qemu-nbd does not serve: %w", err)
}

// Close ends qemu-nbd, and reports if it could not close the image in order.
func (q *qemu) Close(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, closeLimit)
	defer cancel()
	err := q.Export.Close(ctx)
	select {
	case <-q.exited:
		if q.exitErr != nil {
			err = errors.Join(err, q.complain.err(q.exitErr))
		}
	case <-ctx.Done():
		err = errors.Join(err, fmt.Errorf("qemu-nbd does not end: %w", context.Cause(ctx)))
	}
	return errors.Join(err, q.kill())
}

// abandon kills qemu-nbd. The image may be damaged.
func (q *qemu) abandon() {
	q.Export.Abandon()
	_ = q.kill() // it can only fail to remove the socket's directory
}

func (q *qemu) kill() error {
	_ = q.process.Kill() // it may have ended
	<-q.exited
	return os.RemoveAll(q.dir)
}

// create makes an empty image in a file. Its size is rounded up to whole sectors.
func create(ctx context.Context, path, format string, size int64) error {
	if name := filepath.Base(path); format == "vmdk" && strings.ContainsFunc(name, unicode.IsControl) {
		return fmt.Errorf("%w: a vmdk image stores its file name as a line of text, and %q has a control character: choose another name", backend.ErrInvalid, name)
	}
	program, err := tool("qemu-img")
	if err != nil {
		return err
	}
	path, err = filepath.Abs(path) // what has a colon before a slash would be a protocol
	if err != nil {
		return err
	}
	args := []string{"create", "-q", "-f", format}
	if format == "vpc" { // else it rounds to cylinders
		args = append(args, "-o", "force_size=on")
	}
	cmd := exec.CommandContext(ctx, program, append(args, path, fmt.Sprint((size+511)/512*512))...)
	var complain stderrBuffer
	cmd.Stderr = &complain
	if err := cmd.Run(); err != nil {
		return complain.err(err)
	}
	return nil
}

func tool(name string) (string, error) {
	program, err := exec.LookPath(name)
	if err != nil {
		return "", fmt.Errorf("%w: images that are not raw need %s: install qemu-utils (on Fedora and its kin qemu-img)", backend.ErrNotSupported, name)
	}
	return program, nil
}

// stderrBuffer keeps the beginning of a program's error messages.
type stderrBuffer struct{ said bytes.Buffer }

func (c *stderrBuffer) Write(b []byte) (int, error) {
	c.said.Write(b[:min(len(b), maxComplaint-c.said.Len())])
	return len(b), nil
}

// err returns why the program failed, from its own error output if there is any.
func (c *stderrBuffer) err(exit error) error {
	text := strings.TrimSpace(c.said.String())
	if text == "" {
		return fmt.Errorf("qemu: %w", exit)
	}
	if strings.Contains(text, "lock") && strings.Contains(text, "another process") {
		return fmt.Errorf("%w: another process, such as a virtual machine, has the image open for writing", backend.ErrBusy)
	}
	text, _, _ = strings.Cut(text, "\n")
	if _, reason, ok := strings.Cut(text, "}}': "); ok { // behind what blockdev says
		text = reason
	}
	return errors.New(text)
}
