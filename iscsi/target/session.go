package target

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/gateway/stream"
	"github.com/opencurve/curve-nbd/iscsi"
)

// session is an initiator's session, which is one connection in its full feature
// phase. The connection's reader owns every field that has no other comment.
type session struct {
	server    *Server
	conn      *conn
	id        nexusID
	initiator string
	target    string // "" for discovery
	user      string
	discovery bool
	cid       uint16
	tsih      uint16 // set by sessions.open
	joined    bool   // it is a connection reinstatement
	// inherited are the parameters of the session before, for one that is joined.
	inherited *iscsi.Parameters
	since     time.Time

	params      iscsi.Parameters
	negotiation *iscsi.Negotiation
	limits      iscsi.Limits
	digests     digests
	exchange    exchange // of text
	batch       batch
	logout      *iscsi.LogoutRequest // that ended the session
	answered    int                  // batches, for timing one in so many
	complained  int64                // the clock when a fault of the initiator was last logged

	// expCmdSN is the next CmdSN. The reader changes it.
	expCmdSN atomic.Uint32
	// immediates counts the immediate commands under way.
	immediates atomic.Int32
	// wasReset: a cold reset has ended the session, and no further PDU may be served.
	wasReset atomic.Bool
	// wasAsked says that the gateway has asked for a logout, after which the initiator comes back with its cache.
	wasAsked atomic.Bool
	traffic  traffic
	writer   stream.Writer[reply]
	sender   sender
	units    unitTable
	host     multipath.Session
	// wanted ends when the session begins to end.
	wanted         context.Context
	cancelCommands context.CancelFunc

	mu      sync.Mutex // guards all below
	tasks   map[uint32]*task
	starved starved
	// transfer is the target transfer tag given last, and probe that of the ping which host waits for, or 0.
	transfer, probe uint32
	// ended: the session has not begun or is about to end. Only answers are sent.
	ended  bool
	pinged int64 // the clock when the initiator was asked whether it is there, 0 if it answered
	// answers: it has answered a ping. ignores: it has gone on without answering one.
	answers, ignores bool

	over chan struct{} // closed when the session has left its units: its successor may begin
}

func newSession(c *conn, r *iscsi.SessionRequest) *session {
	s := &session{
		server: c.server, conn: c,
		id:        nexusID{r.Initiator, r.Target, r.ISID},
		initiator: r.Initiator, target: r.Target, user: r.CHAPName, discovery: r.Discovery,
		cid:    r.CID,
		since:  time.Now(),
		params: r.Parameters,
		tasks:  make(map[uint32]*task),
		over:   make(chan struct{}),
		ended:  true, // or a message could go out in the middle of the login
	}
	s.sender.session, s.units.session = s, s
	s.wanted, s.cancelCommands = context.WithCancel(c.ctx)
	s.host.Host, s.host.Cut, s.host.Ping = r.Initiator, c.Cut, func() bool {
		s.post(s.ping(&s.probe))
		return true
	}
	s.writer.Init(s)
	s.starved.session = s
	return s
}

// start begins the full feature phase.
func (s *session) start(r *iscsi.LoginResult) {
	s.params, s.negotiation = r.Parameters, r.Negotiation
	if s.inherited != nil {
		s.params = s.inherited.Join(r.Parameters)
	}
	s.limits = iscsi.Limits{MaxDataSegment: int(r.Parameters.MaxRecvDataSegmentLength), MaxAHS: iscsi.MaxCommandAHS}
	s.digests = digests{header: r.Parameters.HeaderDigest != iscsi.DigestNone, data: r.Parameters.DataDigest != iscsi.DigestNone}
	s.expCmdSN.Store(r.CmdSN)
	s.sender.statSN = r.StatSN
	s.sender.maxCmdSN.Store(r.CmdSN + window - 1)
	s.sender.maxData = r.Parameters.MaxSendDataSegmentLength
	s.mu.Lock()
	s.ended = false
	s.mu.Unlock()
	s.conn.heard.Store(s.conn.Clock())
	s.conn.session.Store(s)
}

// abandon ends a session that never began, as its login failed.
func (s *session) abandon() {
	s.detachUnits()
	s.units.wait()
}

// detachUnits makes room for a session of the same nexus. What is in execution still comes
// before what that one does: its units see to it.
func (s *session) detachUnits() {
	s.units.detachAll()
	s.server.sessions.remove(s)
	close(s.over)
}

// end ends the session: what was not executed yet is dropped, what is in execution
// is aborted and waited for, and nothing of it lasts.
func (s *session) end(cause error) {
	if cause != nil && cause != errOver && !s.conn.Draining() {
		s.conn.Fail(cause) // now, though commands may be in execution for long
	}
	s.batch.release()
	s.mu.Lock()
	s.ended = true // first: until then a command in pieces comes back to wait for the next
	s.mu.Unlock()
	s.dropWaiting(func(*task) bool { return true })
	s.cancelCommands()
	for _, l := range s.units.all() {
		l.lane.Sweep()
	}
	if s.conn.Draining() {
		s.writer.Close() // which answers what was read
	} else {
		s.units.abortAll()
	}
	s.conn.cancel(errOver) // a change of units that waits for one ends
	if s.logout != nil && !s.wasAsked.Load() {
		s.host.Logout()
	}
	s.detachUnits()
	s.writer.Close()
	if s.logout != nil { // whoever comes after it meets nothing of this session
		s.answerLogout()
	}
	s.units.wait()
}

// initiatorPort is the SCSI name of the initiator's port (RFC 7143 4.4).
func (s *session) initiatorPort() string { return fmt.Sprintf("%s,i,0x%s", s.initiator, s.id.isid) }

// targetPort is that of ours.
func (s *session) targetPort() string {
	return fmt.Sprintf("%s,t,0x%04x", s.target, s.server.opts.PortalGroup)
}
