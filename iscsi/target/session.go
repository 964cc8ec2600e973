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
	joined    bool   // the login has reinstated the connection of an earlier session
	// inherited has the parameters of that earlier session, if joined is set.
	inherited *iscsi.Parameters
	since     time.Time

	params      iscsi.Parameters
	negotiation *iscsi.Negotiation
	limits      iscsi.Limits
	digests     digests
	exchange    exchange // of text
	batch       batch
	logout      *iscsi.LogoutRequest // the request that has ended the session
	answered    int                  // counts batches, for timedBatches
	lastWarning int64                // the clock when a fault of the initiator was last logged

	// expCmdSN is the next CmdSN. The reader changes it.
	expCmdSN atomic.Uint32
	// immediates counts the immediate commands under way.
	immediates atomic.Int32
	// wasReset says that a cold reset has ended the session, so no further PDU may be served.
	wasReset atomic.Bool
	// wasAsked says that the gateway has asked for the logout. The initiator then returns with its caches, so it must
	// stay listed as a writer.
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
	// transfer is the last target transfer tag that was assigned. probe is the tag of the ping for which host waits, or
	// 0.
	transfer, probe uint32
	// ended says that the session has not begun yet or is about to end. Only answers are sent then.
	ended  bool
	pinged int64 // the clock at the last keep-alive ping, or 0 once the initiator was heard again
	// answers says that the initiator has answered a ping. ignores says that it has kept working without answering one.
	answers, ignores bool

	over chan struct{} // closed when the session has left its units, so that its successor may begin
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

// detachUnits lets a new session of the same nexus begin. Each unit makes that session's commands wait for this one's
// that are still executing.
func (s *session) detachUnits() {
	s.units.detachAll()
	s.server.sessions.remove(s)
	close(s.over)
}

// end ends the session. It drops the commands that have not started, aborts and awaits the executing ones, and releases
// the session's units.
func (s *session) end(cause error) {
	if cause != nil && cause != errOver && !s.conn.Draining() {
		s.conn.Fail(cause) // at once, because commands may keep executing for long
	}
	s.batch.release()
	s.mu.Lock()
	s.ended = true // first, or a command in pieces could queue again for its next piece
	s.mu.Unlock()
	s.dropWaiting(func(*task) bool { return true })
	s.cancelCommands()
	for _, l := range s.units.all() {
		l.lane.Sweep()
	}
	if s.conn.Draining() {
		s.writer.Close() // answers the commands that were read
	} else {
		s.units.abortAll()
	}
	s.conn.cancel(errOver) // interrupts a refresh that waits for a unit to open
	if s.logout != nil && !s.wasAsked.Load() {
		s.host.Logout()
	}
	s.detachUnits()
	s.writer.Close()
	if s.logout != nil { // answer last, so that the next login finds no state of this session
		s.answerLogout()
	}
	s.units.wait()
}

// initiatorPort is the SCSI name of the initiator's port (RFC 7143 4.4).
func (s *session) initiatorPort() string { return fmt.Sprintf("%s,i,0x%s", s.initiator, s.id.isid) }

// targetPort is the SCSI name of this gateway's port.
func (s *session) targetPort() string {
	return fmt.Sprintf("%s,t,0x%04x", s.target, s.server.opts.PortalGroup)
}
