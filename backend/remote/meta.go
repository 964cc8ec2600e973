package remote

import (
	"context"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	// maxMetaAnswer bounds what the MDS may make a client allocate: its largest
	// pages stay below half of it.
	maxMetaAnswer = 16 << 20
	// metaRetryFor bounds how long a call is repeated, even if its caller waits longer. The MDS remembers request ids
	// for only 15 minutes, and would execute a later repetition again.
	metaRetryFor = 10 * time.Minute
	// maxHops is how many redirections to another MDS a call follows before it pauses.
	maxHops = 4
	// staleWait is how long a caller waits for a fresh answer before it gets the cached one, so that IO goes on while
	// the MDS is away.
	staleWait = time.Second
)

// metaBackoff is the pause after all addresses have been tried. It is short at first, because an election takes only
// about 30 ms.
var metaBackoff = timing.Backoff{First: 5 * time.Millisecond, Last: time.Second}

// MetaOptions configures a Meta. The zero value has the defaults.
type MetaOptions struct {
	// CallTimeout is how long a call is retried if its context has no deadline. Default 10 s.
	CallTimeout time.Duration
	// AttemptTimeout is how long one MDS may take to answer before the next one is
	// asked. Default 3 s.
	AttemptTimeout time.Duration
	// Fresh is how long the answers of Copyset and Server are served from the cache. Default 1 s.
	Fresh time.Duration
	// Dialer makes connections, net.Dialer's by default.
	Dialer DialFunc
}

// Meta is a client of the MDS. It implements backend.Meta and backend.Topology.
//
// Of several MDS, only the leader serves, and the others redirect to it. Meta repeats a call until an MDS answers. That
// is safe, because a call that must not happen twice carries a request id. A call without an answer fails with
// backend.ErrUnreachable, and may have taken effect.
type Meta struct {
	pb.KeyClient

	opts   MetaOptions
	mds    mdsConns
	claims mdsClaims

	life context.Context // done once Close begins
	end  context.CancelFunc
	// background counts the goroutines that look for the leader and for further MDS.
	background sync.WaitGroup

	copysets *answers[backend.CopysetID, backend.Copyset]
	servers  *answers[struct{}, map[backend.ServerID]backend.ServerInfo]
}

var (
	_ backend.Meta     = (*Meta)(nil)
	_ backend.Topology = (*Meta)(nil)
)

// DialMeta returns a client of the MDS at addrs (HOST:PORT), which are tried in
// turn until one leads or knows who does. It connects when it is first needed. ErrInvalid.
func DialMeta(addrs []string, o MetaOptions) (_ *Meta, err error) {
	if len(addrs) == 0 {
		return nil, fmt.Errorf("%w: no address of an MDS", backend.ErrInvalid)
	}
	o.CallTimeout = positive(o.CallTimeout, 10*time.Second)
	o.AttemptTimeout = positive(o.AttemptTimeout, timing.Scale(1).Gateway().Call)
	o.Fresh = positive(o.Fresh, time.Second)
	if o.Dialer == nil {
		o.Dialer = dialTCP
	}
	m := &Meta{opts: o, mds: mdsConns{slow: map[*slowCall]struct{}{}}}
	m.mds.dial, m.KeyClient = m.dialMDS, pb.NewKeyClient(leaderConn{meta: m})
	for _, addr := range addrs {
		_, _, err := net.SplitHostPort(addr)
		if err == nil {
			var one *mdsConn
			one, err = m.dialMDS(addr)
			m.mds.all = append(m.mds.all, one)
		}
		if err != nil {
			m.mds.close()
			return nil, fmt.Errorf("%w: address %q of an MDS: use HOST:PORT (%w)", backend.ErrInvalid, addr, err)
		}
	}
	m.mds.current = m.mds.all[0]
	m.life, m.end = context.WithCancel(context.Background())
	m.copysets = newAnswers(m.life, m.askCopyset)
	m.servers = newAnswers(m.life, m.askServers)
	return m, nil
}

func positive[T ~int | ~int64](n, byDefault T) T {
	if n <= 0 {
		return byDefault
	}
	return n
}

// Close implements backend.Meta. Calls in progress fail with backend.ErrClosed.
func (m *Meta) Close() error {
	m.end()
	m.copysets.wait()
	m.servers.wait()
	err := m.mds.close()
	m.background.Wait()
	return err
}

func (c *mdsConns) close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	var errs []error
	for _, one := range c.all {
		if one.conn == nil {
			continue
		}
		if err := one.conn.Close(); err != nil && status.Code(err) != codes.Canceled { // Canceled: closed before
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// call does one call, at one address after the other, until one of them answers or
// ctx is done.
func (m *Meta) call(ctx context.Context, do func(context.Context, *grpc.ClientConn) error) error {
	timeout := metaRetryFor
	if _, ok := ctx.Deadline(); !ok {
		timeout = m.opts.CallTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	defer context.AfterFunc(m.life, cancel)()

	var pause time.Duration
	var last error // the last failure other than a timeout
	for tries, hops := 1, 0; ; tries++ {
		if ctx.Err() != nil {
			return timing.Late{Err: m.unanswered(ctx, last), Scale: m.mds.likelyScale()}
		}
		at, of := m.mds.next()
		err := m.attempt(ctx, at, do)
		if other := leaderElsewhere(err); other != nil {
			last = err
			m.leaderNamed(other.Address, other.Term)
			hops++
			if other.Address != "" && hops%maxHops != 0 && m.mds.lead(other.Address) {
				tries--
				continue
			}
		} else if err == nil || !unansweredBy(err) {
			m.learn(at)
			m.claims.answered()
			return pb.FromStatus("MDS at "+at.address, err)
		}
		if status.Code(err) == codes.Unavailable {
			last = err
		}
		m.mds.skip(at)
		if tries%of != 0 {
			continue
		}
		pause = metaBackoff.After(pause)
		if !waits.Sleep(ctx, pause/2+mathrand.N(pause)) {
			return timing.Late{Err: m.unanswered(ctx, last), Scale: m.mds.likelyScale()}
		}
	}
}

// leaderElsewhere returns the redirection in the error of an MDS that does not lead, or nil for any other error.
func leaderElsewhere(err error) *backend.OtherMDSError {
	other, _ := errors.AsType[*backend.OtherMDSError](pb.ServiceError(err))
	return other
}

// unansweredBy says whether a failed attempt left the call unanswered, so that it
// may be sent again: gRPC failed and not the MDS, or the MDS is just stopping.
func unansweredBy(err error) bool {
	st, ok := status.FromError(err)
	if !ok {
		return false
	}
	if len(st.Details()) > 0 {
		return errors.Is(pb.FromStatus("", err), backend.ErrClosed)
	}
	switch st.Code() {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled:
		return true
	}
	return false
}

// unanswered is the error of a call that nobody answered before ctx was done.
func (m *Meta) unanswered(ctx context.Context, last error) error {
	switch down, of := m.mds.down(); {
	case m.life.Err() != nil:
		return errMetaClosed
	case errors.Is(ctx.Err(), context.Canceled):
		return fmt.Errorf("call to the MDS: %w", context.Canceled)
	case down < of && 2*down >= of:
		return fmt.Errorf("%w: no MDS answers as the leader: %d of %q cannot be reached, and the rest are no majority: "+
			"start them, or see `curve-nbd mds restore --help` if they are lost for good: %w",
			backend.ErrUnreachable, down, m.mds.addresses(), context.DeadlineExceeded)
	case last == nil:
		return fmt.Errorf("%w: no MDS answered in time (tried %q): %w", backend.ErrUnreachable, m.mds.addresses(), context.DeadlineExceeded)
	}
	return fmt.Errorf("%w: no MDS answers (tried %q): is it running, with the same --tls? last: %s: %w",
		backend.ErrUnreachable, m.mds.addresses(), status.Convert(last).Message(), context.DeadlineExceeded)
}

func dialTCP(ctx context.Context, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}
