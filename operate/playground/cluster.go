package playground

import (
	"context"
	"errors"
	"fmt"
	"io"
	"syscall"

	"github.com/opencurve/curve-nbd/internal/process"
	"github.com/opencurve/curve-nbd/operate/topology"
)

// Cluster is the cluster in a directory.
type Cluster struct {
	// Dir holds all of it: see dir.go. Up makes it.
	Dir string
	// Program is the curve-nbd that servers run: a path, or a name in PATH. It is only needed to start servers.
	Program string
	// Notes, if not nil, gets a line for people about each server that starts or stops.
	Notes io.Writer
}

// Servers returns what is known of the servers without asking them, or backend.ErrNotFound if there is no cluster.
func (c *Cluster) Servers() (mds, chunkservers []topology.Server, err error) {
	f, err := c.read()
	if err != nil {
		return nil, nil, err
	}
	mds, chunkservers = f.servers()
	return mds, chunkservers, nil
}

// Start starts those of the named servers that do not run, and waits until they listen. No names mean all servers.
// Errors include backend.ErrNotFound, ErrNotReady and *ExitError.
func (c *Cluster) Start(ctx context.Context, ids ...string) error {
	return c.change(ctx, func(s *starter) error { return s.startAll(ctx, ids...) })
}

// Stop sends a signal to the named servers, and waits until they exit. No names mean all servers. Chunkservers stop
// before the MDS, to which they report. Stop takes no lock, so that it can end servers for which a hung Up is waiting.
// An unknown name is backend.ErrNotFound.
func (c *Cluster) Stop(ctx context.Context, sig syscall.Signal, ids ...string) error {
	f, err := c.read()
	if err != nil {
		return err
	}
	return c.stop(ctx, f, sig, ids...)
}

// Down is Stop for all servers, once nobody else changes the cluster. The data stays, and
// Up goes on from there.
func (c *Cluster) Down(ctx context.Context, sig syscall.Signal) error {
	return c.change(ctx, func(s *starter) error { return c.stop(ctx, s.file, sig) })
}

// Purge is Down, and removes the cluster with all its data. Other files in the directory
// stay.
func (c *Cluster) Purge(ctx context.Context, sig syscall.Signal) error {
	return c.change(ctx, func(s *starter) error {
		if err := c.stop(ctx, s.file, sig); err != nil {
			return err
		}
		return c.remove(s.file)
	})
}

func (c *Cluster) stop(ctx context.Context, f *file, sig syscall.Signal, ids ...string) error {
	members, err := f.members(ctx, ids)
	if err != nil {
		return err
	}
	for _, role := range []memberRole{roleChunkserver, roleMDS} {
		var signalled []*member
		for _, m := range members {
			if m.Role != role {
				continue
			}
			err := m.end(sig)
			if errors.Is(err, process.ErrEnded) {
				if len(ids) > 0 {
					c.note("%s does not run", m.ID)
				}
				continue
			}
			if err != nil {
				return fmt.Errorf("stop %s: %w", m.ID, err)
			}
			signalled = append(signalled, m)
		}
		if err := c.awaitExits(ctx, signalled); err != nil {
			return err
		}
	}
	return nil
}

// end sends the signal that ends a member; one that is stopped (SIGSTOP) is woken
// to see it.
func (m *member) end(sig syscall.Signal) error {
	if err := m.Process.Signal(sig); err != nil {
		return err
	}
	if err := m.Process.Signal(syscall.SIGCONT); err != nil && !errors.Is(err, process.ErrEnded) {
		return err
	}
	return nil
}

func (c *Cluster) awaitExits(ctx context.Context, members []*member) error {
	var stuck []string
	for _, m := range members {
		if err := m.Process.AwaitExit(ctx); err != nil {
			stuck = append(stuck, fmt.Sprintf("%s (pid %d)", m.ID, m.Process.PID))
			continue
		}
		c.note("stopped %s", m.ID)
	}
	if len(stuck) > 0 {
		return fmt.Errorf("still running after the signal: %v: wait, or use --kill", stuck)
	}
	return nil
}

func (c *Cluster) note(format string, args ...any) {
	if c.Notes != nil {
		fmt.Fprintf(c.Notes, format+"\n", args...)
	}
}
