package iscsi

import (
	"crypto/rand"
	"errors"
	"io"
)

// The target's side of a login, RFC 7143 section 6.3 and 11.12 to 11.13.
//
//	        security ──AuthMethod agreed and done──► operational ──► full feature
//	           │                                                          ▲
//	           └──────────────────────────────────────────────────────────┘
//
// The initiator starts in either of the first two and asks for each step with
// T and NSG. Receive answers every request with one response: header checks,
// then text (login_text.go), then names and access, then the step.

// TargetInfo is what a login needs of a target.
type TargetInfo struct {
	PortalGroup uint16 // tag of the group the connection came in by
	Alias       string // may be empty
}

// SessionRequest is a login that has passed all checks but that of Policy.OpenSession.
type SessionRequest struct {
	Initiator string
	Target    string // empty for discovery
	Discovery bool
	ISID      ISID
	TSIH      uint16 // 0 opens a session
	CID       uint16
	CHAPName  string // empty without authentication
	// Parameters of the connection, and of the session it opens.
	Parameters Parameters
}

// Policy decides for a login. Names are in the form of ParseName; target is
// empty for a discovery session. Errors are those of login_status.go.
type Policy interface {
	// Target looks a target up by name.
	Target(name string) (TargetInfo, error)
	// Allow says if an initiator may log in to a target.
	Allow(initiator, target string) error
	// CHAP returns nil if no CHAP is required.
	CHAP(initiator, target string) (*CHAPAccess, error)
	// OpenSession is called last and once, for an authenticated initiator. With TSIH 0 it opens a
	// session, which replaces one with the same ISID (RFC 7143 6.3.5), and returns its handle,
	// never 0. Else it joins or reinstates a connection, and returns TSIH.
	OpenSession(SessionRequest) (tsih uint16, err error)
}

// LoginOptions of NewLogin.
type LoginOptions struct {
	Settings Settings
	Policy   Policy
	// Random is for challenges; crypto/rand if nil.
	Random io.Reader
	// Window is how many commands of the session may be under way, at least 1.
	Window uint32
}

const (
	maxLoginRounds = 32
	maxLoginBytes  = 64 << 10
)

// LoginOutcome is the state of a login after a response.
type LoginOutcome uint8

// Outcomes. The response is to be sent in all cases.
const (
	LoginGoesOn LoginOutcome = iota // read the next request
	LoginDone                       // full feature phase
	LoginFailed                     // close the connection
)

// LoginResult is what was negotiated in a login.
type LoginResult struct {
	Parameters     Parameters
	Initiator      string
	InitiatorAlias string
	Target         string // empty for discovery
	Discovery      bool
	CHAPName       string
	ISID           ISID
	TSIH, CID      uint16
	CmdSN          uint32 // the first that a command will have
	StatSN         uint32 // the next for a response
	// Negotiation goes on in the full feature phase, with text requests.
	Negotiation *Negotiation
}

// LoginStep is the answer to one login request.
type LoginStep struct {
	Response LoginResponse
	Text     []byte // its data segment
	Outcome  LoginOutcome
	Result   *LoginResult // if done
	Err      error        // a *LoginError if failed
}

// Login is one connection's login. It is not for concurrent use.
type Login struct {
	options     LoginOptions
	negotiation *Negotiation
	text        *TextBuffer
	chap        *chapServer // nil unless CHAP is demanded
	target      TargetInfo

	first      LoginRequest // what all requests must repeat
	stage      Stage
	rounds     int
	bytes      int
	statSN     uint32
	unsent     []byte // of an answer that did not fit one response
	identified bool
	authAgreed bool // AuthMethod was answered
	told       bool // the target's own keys were sent
	over       bool
}

// NewLogin starts a login.
func NewLogin(o LoginOptions) *Login {
	if o.Random == nil {
		o.Random = rand.Reader
	}
	o.Window = max(o.Window, 1)
	return &Login{options: o, text: NewTextBuffer(DefaultTextLimits)}
}

// Receive serves a login request with its data segment. It returns the response and the state
// of the login, and keeps no reference to data.
func (l *Login) Receive(r *LoginRequest, data []byte) LoginStep {
	if l.rounds == 0 {
		l.first, l.stage, l.statSN = *r, r.Current, r.ExpStatSN
	}
	l.rounds++
	step, err := l.receive(r, data)
	if err != nil {
		return l.fail(r, err)
	}
	return step
}

// Foreign returns the answer to a PDU that is not a login request. Before the first login
// request there is no answer, and the connection just ends (RFC 7143 6.3).
func (l *Login) Foreign(op Opcode) (step LoginStep, answered bool) {
	if l.rounds == 0 {
		return step, false
	}
	return l.fail(&l.first, refuse(StatusInvalidDuringLogin, "%v during the login", op)), true
}

func (l *Login) receive(r *LoginRequest, data []byte) (LoginStep, error) {
	if err := l.checkHeader(r); err != nil {
		return LoginStep{}, err
	}
	l.bytes += len(data)
	if l.bytes > maxLoginBytes {
		return LoginStep{}, refuse(StatusInitiatorError, "%w: %d bytes in this login, at most %d", errTextTooLong, l.bytes, maxLoginBytes)
	}
	if len(l.unsent) > 0 {
		if len(data) > 0 || r.Continue {
			return LoginStep{}, refuse(StatusInitiatorError, "text in a request that had to fetch the rest of an answer")
		}
		return l.answer(r, l.unsent)
	}
	if err := l.text.Add(data); err != nil {
		return LoginStep{}, err
	}
	if r.Continue {
		return LoginStep{Response: l.response(r)}, nil
	}
	pairs, err := l.text.Pairs()
	if err != nil {
		return LoginStep{}, err
	}
	answers, err := l.receiveText(pairs)
	if err != nil {
		return LoginStep{}, err
	}
	return l.answer(r, AppendText(nil, answers...))
}

// checkHeader checks a request against the rules of RFC 7143 11.12, and compares it with the
// first one of the login.
func (l *Login) checkHeader(r *LoginRequest) error {
	f := &l.first
	switch {
	case l.over:
		return refuse(StatusInvalidDuringLogin, "login request after the login")
	case r.VersionMin > version:
		return refuse(StatusUnsupportedVersion, "initiator wants version %d at least, this is %d", r.VersionMin, version)
	case l.rounds > maxLoginRounds:
		return refuse(StatusInitiatorError, "login takes more than %d requests", maxLoginRounds)
	case r.ISID != f.ISID || r.TSIH != f.TSIH || r.CID != f.CID || r.InitiatorTaskTag != f.InitiatorTaskTag:
		return refuse(StatusInitiatorError, "request has another ISID, TSIH, CID or task tag than the first of this login")
	case r.CmdSN != f.CmdSN:
		return refuse(StatusInitiatorError, "CmdSN changed from %d to %d during login", f.CmdSN, r.CmdSN)
	case SNBefore(l.statSN, r.ExpStatSN):
		return refuse(StatusInitiatorError, "acknowledges response %d, which was not sent: the next is %d", r.ExpStatSN-1, l.statSN)
	case r.Current != StageSecurity && r.Current != StageOperational:
		return refuse(StatusInvalidDuringLogin, "%v is no stage of a login", r.Current)
	case r.Current != l.stage:
		return refuse(StatusInvalidDuringLogin, "request is of %v, the login is in %v", r.Current, l.stage)
	case r.Transit && r.Continue:
		return refuse(StatusInitiatorError, "request wants the next stage with its text unfinished")
	case r.Transit && (r.Next <= r.Current || r.Next != StageOperational && r.Next != StageFullFeature):
		return refuse(StatusInitiatorError, "no way from %v to %v", r.Current, r.Next)
	}
	return nil
}

// version is the protocol version of RFC 7143.
const version = 0x00

// answer returns a response with text, or the part that fits. It enters the next stage if r
// asks for it and nothing is missing.
func (l *Login) answer(r *LoginRequest, text []byte) (LoginStep, error) {
	s := LoginStep{}
	// The segment length that the initiator declares counts in the full feature phase only, so
	// login responses are limited by the default.
	s.Text, l.unsent = CutText(text, DefaultDataSegment)
	if len(l.unsent) > 0 {
		s.Response = l.response(r)
		s.Response.Continue, s.Response.DataLength = true, len(s.Text)
		return s, nil
	}
	transit := r.Transit && l.stageDone()
	if transit && r.Next == StageFullFeature {
		result, err := l.open(r)
		if err != nil {
			return s, err
		}
		s.Outcome, s.Result = LoginDone, result
	}
	s.Response = l.response(r)
	s.Response.DataLength = len(s.Text)
	if transit {
		s.Response.Transit, s.Response.Next, l.stage = true, r.Next, r.Next
	}
	if s.Result != nil {
		s.Response.TSIH, s.Result.StatSN, l.over = s.Result.TSIH, l.statSN, true
	}
	return s, nil
}

// stageDone says whether the next stage may begin.
func (l *Login) stageDone() bool {
	return l.identified && (l.stage != StageSecurity || l.chap == nil || l.chap.done)
}

// open opens the session of a login that has passed all checks.
func (l *Login) open(r *LoginRequest) (*LoginResult, error) {
	p, err := l.negotiation.Parameters()
	if err != nil {
		return nil, err
	}
	n := &l.negotiation.names
	if n.discovery {
		n.target = "" // whatever the initiator named, it was not looked up
	}
	q := SessionRequest{
		Initiator: n.initiator, Target: n.target, Discovery: n.discovery,
		ISID: r.ISID, TSIH: r.TSIH, CID: r.CID, Parameters: p,
	}
	if l.chap != nil {
		q.CHAPName = l.chap.name
	}
	tsih, err := l.options.Policy.OpenSession(q)
	if err != nil {
		return nil, err
	}
	if tsih == 0 || r.TSIH != 0 && tsih != r.TSIH {
		return nil, refuse(StatusTargetError, "session handle %d for a login with %d", tsih, r.TSIH)
	}
	return &LoginResult{
		Parameters: p, Initiator: n.initiator, InitiatorAlias: n.alias, Target: n.target, Discovery: n.discovery,
		CHAPName: q.CHAPName, ISID: r.ISID, TSIH: tsih, CID: r.CID, CmdSN: r.CmdSN, Negotiation: l.negotiation,
	}, nil
}

// response returns the header of a response that stays in the stage. Login requests are
// immediate, so their CmdSN is that of the first command.
func (l *Login) response(r *LoginRequest) LoginResponse {
	sn := l.statSN
	l.statSN++
	return LoginResponse{
		Current: r.Current, VersionMax: version, VersionActive: version,
		ISID: r.ISID, TSIH: r.TSIH, InitiatorTaskTag: r.InitiatorTaskTag,
		Window: Window{StatSN: sn, ExpCmdSN: r.CmdSN, MaxCmdSN: r.CmdSN + l.options.Window - 1},
	}
}

func (l *Login) fail(r *LoginRequest, err error) LoginStep {
	e := loginError(err)
	l.over = true
	s := LoginStep{Response: l.response(r), Outcome: LoginFailed, Err: e}
	s.Response.Status = e.Status
	if moved, ok := errors.AsType[*redirect](e); ok {
		s.Text = AppendText(nil, Pair{keyTargetAddress, moved.To.String()})
		s.Response.DataLength = len(s.Text)
	}
	return s
}
