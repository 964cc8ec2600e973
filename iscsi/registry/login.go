package registry

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/nqn"
)

// Discovery stands for discovery sessions, in place of the name of a target.
const Discovery = "discovery"

// editLogin changes the CHAP users of a target, or of Discovery.
func (r *Registry) editLogin(ctx context.Context, of string, fn func(*Login) error) (Login, error) {
	var login Login
	if of == Discovery {
		err := r.editRecord(ctx, discoveryKey, func(data []byte, exists bool) (_ []byte, err error) {
			login = Login{}
			if exists {
				if login, err = decodeDiscovery(data); err != nil {
					return nil, err
				}
			}
			if err := fn(&login); err != nil {
				return nil, err
			}
			return login.encode()
		})
		return login, err
	}
	_, err := r.edit(ctx, of, func(t *Target) error {
		login = Login{Users: t.Users, Mutual: t.Mutual}
		if err := fn(&login); err != nil {
			return err
		}
		t.Users, t.Mutual = login.Users, login.Mutual
		return nil
	})
	return login, err
}

// SetUser adds a CHAP user to a target, or to Discovery, or replaces the one of that name.
// With the first user CHAP becomes required.
// Without an Initiator, a user keeps the one that it has; AnyInitiator unbinds it.
// In a subsystem, a user whose name is an NQN is bound to that host by default.
func (r *Registry) SetUser(ctx context.Context, of string, c Credential) (Login, error) {
	if nqn.Is(of) && nqn.Is(c.Name) {
		c.Initiator = cmp.Or(c.Initiator, c.Name)
	}
	keep := c.Initiator == ""
	if c.Initiator == AnyInitiator {
		c.Initiator = ""
	} else if name, err := parseNameFor(of, c.Initiator); err == nil {
		c.Initiator = name
	}
	if err := c.check(of); err != nil {
		return Login{}, err
	}
	login, err := r.editLogin(ctx, of, func(l *Login) error {
		i, found := l.find(c.Name)
		if found && keep {
			c.Initiator = l.Users[i].Initiator
		}
		if found {
			l.Users[i] = c
		} else {
			l.Users = slices.Insert(l.Users, i, c)
		}
		return nil
	})
	r.note(err, "CHAP user set", "target", of, "user", c.Name, "initiator", cmp.Or(c.Initiator, AnyInitiator))
	return login, err
}

func (l *Login) find(user string) (int, bool) {
	return slices.BinarySearchFunc(l.Users, user, func(c Credential, name string) int { return strings.Compare(c.Name, name) })
}

// RemoveUser removes a user. Without users CHAP is not required any more. ErrNotFound.
func (r *Registry) RemoveUser(ctx context.Context, of, user string) (Login, error) {
	login, err := r.editLogin(ctx, of, func(l *Login) error {
		i, found := l.find(user)
		if !found {
			return fmt.Errorf("%w: no user %q", backend.ErrNotFound, user)
		}
		l.Users = slices.Delete(l.Users, i, i+1)
		return nil
	})
	r.note(err, "CHAP user removed", "target", of, "user", user)
	return login, err
}

// SetMutual sets the credential with which a target, or Discovery, authenticates itself to initiators that ask for that.
// Its secret must differ from those of all users.
func (r *Registry) SetMutual(ctx context.Context, of string, c Credential) (Login, error) {
	if err := c.check(of); err != nil {
		return Login{}, err
	}
	login, err := r.editLogin(ctx, of, func(l *Login) error {
		l.Mutual = &c
		return nil
	})
	r.note(err, "mutual CHAP set", "target", of, "user", c.Name)
	return login, err
}

// ClearMutual undoes SetMutual. ErrNotFound.
func (r *Registry) ClearMutual(ctx context.Context, of string) (Login, error) {
	login, err := r.editLogin(ctx, of, func(l *Login) error {
		if l.Mutual == nil {
			return fmt.Errorf("%w: there is no secret for the other direction", backend.ErrNotFound)
		}
		l.Mutual = nil
		return nil
	})
	r.note(err, "mutual CHAP removed", "target", of)
	return login, err
}
