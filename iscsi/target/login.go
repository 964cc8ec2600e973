package target

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/stream"
	"github.com/opencurve/curve-nbd/iscsi"
	"github.com/opencurve/curve-nbd/iscsi/registry"
)

// login serves login requests until the login has succeeded or failed. A failure is answered.
func (c *conn) login() (*session, error) {
	p := &policy{conn: c}
	// The policy gets less time than the whole login, so that a refusal can still be sent.
	p.ctx, p.cancel = context.WithTimeout(c.ctx, c.server.opts.LoginTimeout*2/3)
	defer p.cancel()
	settings := iscsi.DefaultSettings()
	settings.FirstBurstLength = min(settings.FirstBurstLength, gateway.MaxBuffer) // unsolicited data must fit into one buffer
	l := iscsi.NewLogin(iscsi.LoginOptions{Settings: settings, Policy: p, Window: window})
	for {
		step, err := c.loginStep(l)
		if err == nil && step.Outcome == iscsi.LoginGoesOn {
			continue
		}
		if err != nil || step.Outcome == iscsi.LoginFailed {
			outcome := loginRefused
			if step.Outcome != iscsi.LoginFailed {
				outcome = loginBroken
			}
			c.server.metrics.logins.WithLabelValues(outcome).Inc()
			if p.session != nil {
				p.session.abandon()
			}
			return nil, errors.Join(err, step.Err)
		}
		c.server.metrics.logins.WithLabelValues(loginOK).Inc()
		p.session.start(step.Result)
		return p.session, nil
	}
}

// loginStep serves one request.
func (c *conn) loginStep(l *iscsi.Login) (step iscsi.LoginStep, err error) {
	if err := c.In.Need(iscsi.BHSSize); err != nil {
		return step, err
	}
	var bhs iscsi.BHS
	c.In.Skip(copy(bhs[:], c.In.Bytes()))
	if op := bhs.Opcode(); op != iscsi.OpLoginRequest {
		step, answered := l.Foreign(op)
		if !answered {
			return step, fmt.Errorf("%v before login", op)
		}
		return step, c.answerLogin(&step)
	}
	if err := bhs.Check(iscsi.LoginLimits); err != nil {
		return step, err
	}
	n := bhs.DataLength()
	if err := c.In.Need(iscsi.Padded(n)); err != nil {
		return step, err
	}
	data := c.In.Bytes()[:n]
	c.In.Skip(iscsi.Padded(n))
	var request iscsi.LoginRequest
	if err := request.Decode(&bhs); err != nil {
		return step, err
	}
	c.asked++
	c.probed = c.asked == 1 && request.ISID == probeISID
	c.Heard()
	step = l.Receive(&request, data)
	return step, c.answerLogin(&step)
}

func (c *conn) answerLogin(step *iscsi.LoginStep) error {
	var answer iscsi.BHS
	step.Response.Encode(&answer)
	var padding [3]byte
	text := step.Text
	return c.Out.Write([][]byte{answer[:], text, padding[:iscsi.Padded(len(text))-len(text)]})
}

// policy decides about one login. It asks the directory.
type policy struct {
	conn    *conn
	ctx     context.Context
	cancel  context.CancelFunc
	session *session // set by OpenSession
}

// Target implements iscsi.Policy.
func (p *policy) Target(name string) (iscsi.TargetInfo, error) {
	p.conn.target = name
	t, ok := p.conn.server.directory.Target(name)
	if !ok {
		if err := p.lookAgain(); err != nil {
			return iscsi.TargetInfo{}, err
		}
		t, ok = p.conn.server.directory.Target(name)
	}
	if !ok {
		return iscsi.TargetInfo{}, fmt.Errorf("%w: %q", iscsi.ErrTargetNotFound, name)
	}
	return iscsi.TargetInfo{PortalGroup: p.conn.server.opts.PortalGroup, Alias: t.Alias}, nil
}

// lookTimeout bounds how long a login waits for the metadata.
const lookTimeout = 2 * time.Second

// lookAgain refreshes the directory before a login is refused. The target or its permission may just have been added at
// another gateway, and initiators do not retry a refused login. They do retry after iscsi.ErrUnavailable, which
// lookAgain returns if the refresh fails.
func (p *policy) lookAgain() error {
	ctx, cancel := context.WithTimeout(p.ctx, lookTimeout)
	defer cancel()
	if err := p.conn.server.directory.Refresh(ctx); err != nil {
		return fmt.Errorf("%w: it is not known whether this login was just allowed: %w", iscsi.ErrUnavailable, err)
	}
	return nil
}

// Allow implements iscsi.Policy.
func (p *policy) Allow(initiator, target string) error {
	p.conn.initiator, p.conn.target = initiator, target
	if target == "" { // discovery shows what the initiator may log in to
		return nil
	}
	t, ok := p.conn.server.directory.Target(target)
	if !ok {
		return iscsi.ErrTargetNotFound
	}
	_, allowed := t.Sees(initiator)
	if !allowed {
		if err := p.lookAgain(); err != nil {
			return err
		}
		if t, ok = p.conn.server.directory.Target(target); !ok {
			return iscsi.ErrTargetNotFound
		}
		_, allowed = t.Sees(initiator)
	}
	if !allowed {
		return fmt.Errorf("%w: let it in with `acl add %s %s`", iscsi.ErrNotAllowed, target, initiator)
	}
	return nil
}

// CHAP implements iscsi.Policy.
func (p *policy) CHAP(initiator, target string) (*iscsi.CHAPAccess, error) {
	if target == "" {
		l := p.conn.server.directory.DiscoveryLogin()
		return p.access(initiator, l.Users, l.Mutual), nil
	}
	t, ok := p.conn.server.directory.Target(target)
	if !ok {
		return nil, iscsi.ErrTargetNotFound
	}
	return p.access(initiator, t.Users, t.Mutual), nil
}

// access returns the CHAP credentials for an initiator, without the users that are bound to other initiators. It returns
// nil if there are no users.
func (p *policy) access(initiator string, users []registry.Credential, mutual *registry.Credential) *iscsi.CHAPAccess {
	if len(users) == 0 {
		return nil
	}
	a := &iscsi.CHAPAccess{Secret: func(name string) (iscsi.Secret, bool) {
		i := slices.IndexFunc(users, func(c registry.Credential) bool { return c.Name == name })
		if i < 0 {
			return iscsi.Secret{}, false
		}
		if owner := users[i].Initiator; owner != "" && owner != initiator {
			p.conn.log().Warn("CHAP user of another initiator", "user", name, "of", owner)
			return iscsi.Secret{}, false
		}
		if err := users[i].Missing(); err != nil {
			p.conn.log().Warn("CHAP user without a secret", "error", err)
			return iscsi.Secret{}, false
		}
		return users[i].Secret, true
	}}
	if mutual != nil && mutual.Missing() == nil {
		a.MutualName, a.MutualSecret = mutual.Name, mutual.Secret
	}
	return a
}

// OpenSession implements iscsi.Policy.
func (p *policy) OpenSession(r iscsi.SessionRequest) (uint16, error) {
	s := newSession(p.conn, &r)
	err := p.conn.Admit(func() error {
		if err := p.conn.server.sessions.open(p.ctx, s, r.TSIH); err != nil {
			return err
		}
		p.session = s
		if r.Discovery {
			return nil
		}
		p.conn.server.sessions.awaitHangups(p.ctx, s)
		return s.attachUnits(p.ctx)
	})
	if errors.Is(err, stream.ErrFull) {
		err = fmt.Errorf("%w: %w", iscsi.ErrOutOfResources, err)
	}
	return s.tsih, err
}
