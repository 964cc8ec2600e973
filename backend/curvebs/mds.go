package curvebs

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/brpc"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/internal/timing"
)

const (
	// mdsTryTimeout is how long one MDS may take before the next one is asked. It doubles with each timeout.
	mdsTryTimeout = 1500 * time.Millisecond
	// mdsOnceTimeout is longer, for a call that cannot simply be repeated.
	mdsOnceTimeout = 5 * time.Second
	// mdsTimeout is how long a call looks for an MDS. A standby serves some 5 s after the leader has failed.
	mdsTimeout = 15 * time.Second
	// mdsPause is the pause after no MDS has answered.
	mdsPause = 100 * time.Millisecond
	// relistTime is how long the clients of a volume need to find a new MDS and get into its list.
	relistTime = 4 * time.Second
)

// errUnanswered is in the error of callOnce if the MDS may have served the call.
var errUnanswered = errors.New("no answer")

// mdsCallsAtOnce is well below nine, the least number of threads that an MDS has. A call that waits for a volume's lock
// occupies a thread. If all threads are occupied that way, the MDS of Curve's commit 46d4b59 deadlocks for every client
// of the cluster, and its standby does not take over.
const mdsCallsAtOnce = 4

// mdsLink is the connection to one MDS, with at most mdsCallsAtOnce calls in flight.
type mdsLink struct {
	*link
	slots *semaphore.Weighted
}

func (l mdsLink) do(ctx context.Context, call *brpc.Call) (*brpc.Conn, error) {
	if err := l.slots.Acquire(ctx, 1); err != nil {
		return nil, fmt.Errorf("%w: earlier calls to %s have no answer: %w", brpc.ErrNotSent, l.address, err)
	}
	defer l.slots.Release(1)
	return l.link.do(ctx, call)
}

// mdsClient calls the MDS that leads. A standby refuses connections, and a leader that hangs accepts them.
type mdsClient struct {
	links          []mdsLink
	user, password string
	life           *lifetime
	log            *slog.Logger

	mu      sync.Mutex // guards all below
	current int        // the link to try first
	// answeredOn is the connection of the last answer.
	answeredOn *brpc.Conn
	// newSince is when another MDS may have begun to lead, with empty client lists.
	newSince time.Time
	// ip is the address of this client in the lists of the MDS.
	ip string
}

func newMDSClient(o Options, life *lifetime, log *slog.Logger) *mdsClient {
	m := &mdsClient{user: o.User, password: o.Password, life: life, log: log}
	for _, address := range o.MDS {
		m.links = append(m.links, mdsLink{&link{address: address, dial: o.Dial, life: life}, semaphore.NewWeighted(mdsCallsAtOnce)})
	}
	return m
}

// response is an answer of the MDS.
type response interface {
	proto.Message
	GetStatus() int32
}

// call makes a call that is safe to repeat. It returns a *statusError for a status other than OK, and ErrUnreachable if
// no MDS answers.
func (m *mdsClient) call(ctx context.Context, method brpc.Method, request proto.Message, answer response) error {
	_, err := m.change(ctx, method, request, answer)
	return err
}

// change is like call, and also reports whether an earlier, unanswered attempt may have been served.
func (m *mdsClient) change(ctx context.Context, method brpc.Method, request proto.Message, answer response) (repeated bool, err error) {
	for search := newMDSSearch(); ; repeated = true {
		if err = m.send(ctx, search, method, request, answer); !errors.Is(err, errUnanswered) || search.over(ctx) {
			return repeated, err
		}
	}
}

// callOnce is call for a request that must not be served twice. It returns errUnanswered if the outcome is unknown.
func (m *mdsClient) callOnce(ctx context.Context, method brpc.Method, request proto.Message, answer response) error {
	search := newMDSSearch()
	search.timeout = mdsOnceTimeout
	return m.send(ctx, search, method, request, answer)
}

// mdsSearch is the state of one call's search for the leader.
type mdsSearch struct {
	until    time.Time
	timeout  time.Duration
	failures int
	// refusal is the last error of an MDS that could not be reached.
	refusal error
}

func newMDSSearch() *mdsSearch {
	return &mdsSearch{until: time.Now().Add(mdsTimeout), timeout: mdsTryTimeout}
}

func (s *mdsSearch) over(ctx context.Context) bool {
	return ctx.Err() != nil || time.Now().After(s.until)
}

// send tries one MDS after the other, until one may have got the request.
func (m *mdsClient) send(ctx context.Context, search *mdsSearch, method brpc.Method, request proto.Message, answer response) error {
	for {
		if search.failures > 0 && search.failures%len(m.links) == 0 {
			_ = sleep(ctx, mdsPause)
		}
		m.mu.Lock()
		at := m.current
		m.mu.Unlock()
		curvepb.Sign(request, m.user, m.password, time.Now())
		try, cancel := context.WithTimeout(ctx, search.timeout)
		conn, err := m.links[at].do(try, &brpc.Call{Method: method, Request: request, Response: answer})
		cancel()
		var remote *brpc.RemoteError
		switch {
		case err == nil:
			m.answered(at, conn, search.failures >= len(m.links))
			return m.statusError(answer.GetStatus())
		case m.life.ctx.Err() != nil:
			return backend.ErrClosed
		case errors.Is(ctx.Err(), context.Canceled):
			return fmt.Errorf("%w: %w", errUnanswered, ctx.Err())
		case errors.As(err, &remote) && (remote.Code == brpc.CodeNoService || remote.Code == brpc.CodeNoMethod):
			return fmt.Errorf("%w: the server at %s has no call %s: it is no MDS of CurveBS, or of a release without that call",
				backend.ErrNotSupported, m.links[at].address, method.Name)
		case errors.As(err, &remote) && remote.Code == brpc.CodeBadRequest:
			return fmt.Errorf("%w: the MDS at %s cannot read a call of %s: %w", backend.ErrInvalid, m.links[at].address, method.Name, err)
		case errors.Is(err, context.DeadlineExceeded):
			search.timeout = timing.Backoff{First: mdsTryTimeout, Last: 2 * mdsTimeout}.After(search.timeout)
		}
		m.failed(at)
		search.failures++
		sent := !errors.Is(err, brpc.ErrNotSent)
		switch {
		case sent:
			err = fmt.Errorf("%w from %s: %w", errUnanswered, m.links[at].address, err)
		case !search.over(ctx):
			search.refusal = err
			continue
		case search.refusal != nil: // it says more than the end of ctx
			err = search.refusal
		}
		return fmt.Errorf("%w: no MDS of CurveBS answers at %s: check the addresses, and that one of them runs (%w)", backend.ErrUnreachable, m.addresses(), err)
	}
}

func (m *mdsClient) addresses() string {
	return strings.Join(each.Map(m.links, func(l mdsLink) string { return l.address }), ", ")
}

func (m *mdsClient) failed(at int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.current == at {
		m.current = (at + 1) % len(m.links)
	}
}

// answered records an answer from the MDS with the index at. waited is set if the call had failed at every MDS before.
func (m *mdsClient) answered(at int, conn *brpc.Conn, waited bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.current = at
	switch {
	case conn == m.answeredOn:
		return
	case m.answeredOn == nil:
		m.ip, _, _ = net.SplitHostPort(conn.LocalAddr().String())
	default:
		m.log.Info("connected to an MDS of CurveBS again", "mds", m.links[at].address)
	}
	if m.answeredOn != nil || waited {
		m.newSince = time.Now()
	}
	m.answeredOn = conn
}

// listsIncompleteFor returns for how much longer the MDS may not know all clients: a new one begins with none.
func (m *mdsClient) listsIncompleteFor() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return max(0, time.Until(m.newSince.Add(relistTime)))
}

func (m *mdsClient) localIP() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.ip
}

// checkUser checks the credentials by asking for a volume that does not exist. The MDS verifies date and signature
// before it looks the volume up.
func (m *mdsClient) checkUser(ctx context.Context) error {
	err := m.call(ctx, curvepb.GetFileInfo, &curvepb.FileRequest{Path: new("/" + rand.Text())}, new(curvepb.FileResponse))
	if statusOf(err) == curvepb.NotFound {
		return nil
	}
	return err
}
