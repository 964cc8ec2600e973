package image

import (
	"context"
	"errors"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/nbd/image/internal/unwrap"
)

// interruptible reads r until ctx ends.
func interruptible(ctx context.Context, r io.Reader) io.Reader {
	return unwrap.ReadFunc(func(p []byte) (int, error) {
		if ctx.Err() != nil {
			return 0, context.Cause(ctx)
		}
		return r.Read(p)
	})
}

// pollingReader reads a pipe or terminal until ctx ends. Reads of these cannot be interrupted, so it polls first.
type pollingReader struct {
	ctx  context.Context
	file *os.File
}

func (w pollingReader) Read(p []byte) (int, error) {
	const look = 100 // milliseconds between looks at ctx
	for {
		if w.ctx.Err() != nil {
			return 0, context.Cause(w.ctx)
		}
		fds := []unix.PollFd{{Fd: int32(w.file.Fd()), Events: unix.POLLIN}}
		n, err := unix.Poll(fds, look)
		if errors.Is(err, unix.EINTR) || n == 0 && err == nil {
			continue
		}
		return w.file.Read(p)
	}
}
