// Package handover is the protocol by which a gateway replaces a running one, on a socket beside the control socket.
//
// The new gateway asks with TakeOver. The old one refuses and keeps running, or stops. When it has closed everything
// else, it sends the sockets of its block devices and local clients, and the inventory of its data directory.
package handover

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/socket"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/nbd"
	"github.com/opencurve/curve-nbd/nbd/device"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/vhost"
)

// replaceTimeout bounds how long the old gateway may take to hand over. Once asked, it exits in any case, so a
// successor that gave up early would leave no gateway at all. If its cluster stalls, it needs twice the drain timeout.
const replaceTimeout = 2 * time.Minute

// StartLimit is how long a gateway that takes over may take until it serves: the old one may take its time to drain.
const StartLimit = replaceTimeout + time.Minute

// sendTimeout bounds sending the State.
const sendTimeout = 30 * time.Second

// Path returns the socket on which a gateway waits for its successor. It is beside the control socket, and has the same
// permissions.
func Path(controlPath string) string { return controlPath + ".replace" }

// replaceRequest is what a successor sends first. A mere connection, such as a probe of the socket, must not stop a
// gateway.
const replaceRequest = "replace 1\n"

// requestTimeout bounds how long a successor may take to send replaceRequest.
const requestTimeout = 5 * time.Second

// State is what a gateway gives to the one that replaces it.
type State struct {
	Devices []device.Handed
	Clients []nbd.Handed
	Guests  []vhost.Handed
	// Inventory lets the backend open its data directory quickly.
	Inventory []byte
}

// TakeOver asks the gateway that runs on a control socket, if one does, to stop, and takes its devices once it has
// closed everything else.
func TakeOver(ctx context.Context, controlPath string, log *slog.Logger) (got State, err error) {
	ctx, cancel := context.WithTimeout(ctx, replaceTimeout)
	defer cancel()
	var dialer net.Dialer
	conn, err := dialer.DialContext(ctx, "unix", Path(controlPath))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED) {
		log.Info("there is no gateway to replace")
		return got, nil
	}
	if err != nil {
		return got, fmt.Errorf("ask the running gateway to hand over: %w", err)
	}
	defer conn.Close()
	// The wait ends with ctx.
	defer context.AfterFunc(ctx, func() { conn.SetDeadline(time.Now()) })()
	if _, err := io.WriteString(conn, replaceRequest); err != nil {
		return got, fmt.Errorf("ask the running gateway to hand over: %w", err)
	}
	defer time.AfterFunc(requestTimeout, func() { log.Warn("waiting for the running gateway to finish its requests") }).Stop()
	handed, err := device.Receive(conn.(*net.UnixConn))
	if err != nil {
		if errors.Is(err, backend.ErrBusy) {
			return got, fmt.Errorf("the running gateway refuses, and goes on: %w", err)
		}
		return got, fmt.Errorf("the running gateway did not hand over: %w: see its log; if it has ended, start without --replace", err)
	}
	got = stateOf(handed)
	// The inventory is the rest of the stream. It is optional, so a truncated one is dropped.
	if got.Inventory, err = io.ReadAll(io.LimitReader(conn, embedded.MaxInventory)); err != nil {
		log.Warn("no inventory from the gateway that ran: the backend checks its directory instead", "error", err)
		got.Inventory = nil
	}
	log.Info("took over from the gateway that ran", "devices", len(got.Devices), "clients", len(got.Clients), "guests", len(got.Guests))
	return got, nil
}

// Successor waits for the gateway that is to replace this one.
type Successor struct {
	// State is for Send. The goroutine that stops the gateway fills it.
	State State
	came  chan struct{}

	mu   sync.Mutex // guards conn
	conn *net.UnixConn
}

// NewSuccessor returns a Successor that has not asked yet.
func NewSuccessor() *Successor { return &Successor{came: make(chan struct{})} }

// Came is closed once a gateway has asked and was not refused.
func (s *Successor) Came() <-chan struct{} { return s.came }

// Wait returns when a gateway has asked to replace this one and the function may has returned nil, or when l is closed.
func (s *Successor) Wait(l net.Listener, may func() error) error {
	for {
		conn, err := socket.Accept(l, nil)
		if errors.Is(err, net.ErrClosed) {
			return nil // nobody replaces us
		} else if err != nil {
			return err
		}
		if !asksToReplace(conn) {
			_ = conn.Close()
			continue
		}
		if reason := may(); reason != nil {
			_ = errors.Join(device.Refuse(conn, reason), conn.Close()) // it fails either way
			continue
		}
		s.mu.Lock()
		s.conn = conn.(*net.UnixConn)
		s.mu.Unlock()
		close(s.came)
		return nil
	}
}

func asksToReplace(conn net.Conn) bool {
	_ = conn.SetReadDeadline(time.Now().Add(requestTimeout))
	said := make([]byte, len(replaceRequest))
	_, err := io.ReadFull(conn, said)
	return err == nil && string(said) == replaceRequest
}

// Asked reports whether Came is closed.
func (s *Successor) Asked() bool { return waits.IsClosed(s.came) }

// Send sends State to the successor, if there is one. Call it last, when all other parts of this gateway are closed.
func (s *Successor) Send(context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conn == nil {
		return nil
	}
	defer s.conn.Close()
	s.conn.SetDeadline(time.Now().Add(sendTimeout))
	defer s.State.CloseClients()
	if err := device.Send(s.conn, s.State.list()); err != nil {
		return fmt.Errorf("hand over to the gateway that replaces this one: %w", err)
	}
	_, _ = s.conn.Write(s.State.Inventory) // the inventory is optional, so the successor may not read it
	return nil
}
