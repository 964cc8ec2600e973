package target

import (
	"context"
	"time"

	"golang.org/x/sys/unix"
)

// hangupTimeout bounds the wait for sessions whose initiator has hung up. They normally end at once.
const hangupTimeout = 5 * time.Second

// awaitHangups waits for the end of the sessions whose connections the initiator of s closed before this login. Their
// readers may not have noticed yet, and s would otherwise conflict with their RESERVE or PREVENT.
func (t *sessions) awaitHangups(ctx context.Context, s *session) {
	ctx, cancel := context.WithTimeout(ctx, hangupTimeout)
	defer cancel()
	for _, old := range t.of(s.target) {
		if old != s && old.initiator == s.initiator && old.conn.hungUp() {
			select {
			case <-old.over:
			case <-ctx.Done():
			}
		}
	}
}

// hungUp says whether the kernel knows that the connection has ended. It reads nothing.
func (c *conn) hungUp() bool {
	raw := c.Raw()
	if raw == nil {
		return false
	}
	fds := []unix.PollFd{{Events: unix.POLLRDHUP}}
	closed := raw.Control(func(fd uintptr) {
		fds[0].Fd = int32(fd)
		for err := error(unix.EINTR); err == unix.EINTR; {
			_, err = unix.Poll(fds, 0)
		}
	})
	return closed != nil || fds[0].Revents != 0
}
