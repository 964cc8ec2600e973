package registry_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/iscsi"
	"github.com/opencurve/curve-nbd/iscsi/registry"
)

// changes makes the changes of a target that decide who gets its units.
type changes struct {
	t *testing.T
	r *registry.Registry
}

func newChanges(t *testing.T, meta backend.Meta, o registry.Options) changes {
	r := open(t, meta, o)
	mustCreate(t, r, vm1)
	mustAdd(t, r, "pg", 0)
	mustAdd(t, r, "logs", 1)
	return changes{t, r}
}

func (c changes) allow(initiator string, units ...int) error {
	_, err := c.r.Allow(c.t.Context(), vm1, initiator, units)
	return err
}

func (c changes) setUser(name, initiator string) error {
	_, err := c.r.SetUser(c.t.Context(), vm1, registry.Credential{Name: name, Secret: iscsi.NewSecret(secretText), Initiator: initiator})
	return err
}

func (c changes) refused(err error, cause string) {
	c.t.Helper()
	if !errors.Is(err, backend.ErrInvalid) || !strings.Contains(err.Error(), cause) || !strings.Contains(err.Error(), "chap set "+vm1) {
		c.t.Errorf("got %v, want a refusal with %q and its cure", err, cause)
	}
}

func TestNoChangeLetsAClientClaimAName(t *testing.T) {
	c := newChanges(t, openMeta(t), registry.Options{NeedProof: true})
	must(t, c.allow(registry.AnyInitiator))
	c.refused(c.allow(host1), "no secret")
	must(t, c.setUser("shared", ""))
	must(t, c.allow(host1))
	_, err := c.r.Disallow(t.Context(), vm1, registry.AnyInitiator)
	must(t, err)
	_, err = c.r.RemoveUser(t.Context(), vm1, "shared")
	c.refused(err, "no secret")

	c.refused(c.allow(host2, 0), host1+" shares a secret")
	must(t, c.allow(host1, 0))
	must(t, c.allow(host2, 0))
	c.refused(c.allow(host2, 0, 1), host2+" shares a secret")
	must(t, c.setUser("shared", host1))
	must(t, c.allow(host2, 1))
	c.refused(c.setUser("second", ""), "shares a secret")
	must(t, c.setUser("second", host2))
}

func TestNamesOfAnEarlierReleaseStayWithAWarningUntilTheyHaveSecrets(t *testing.T) {
	meta := openMeta(t)
	earlier := newChanges(t, meta, registry.Options{})
	must(t, earlier.allow(host1, 0))
	must(t, earlier.allow(host2, 1))

	c := changes{t, open(t, meta, registry.Options{NeedProof: true})}
	wantWarning := func(cause string) {
		t.Helper()
		if got := strings.Join(c.r.LimitWarnings(), "\n"); !strings.Contains(got, cause) {
			t.Errorf("the warnings lack %q: %s", cause, got)
		}
	}
	wantWarning("no secret")
	mustAdd(t, c.r, "7", 2)
	must(t, c.allow(host1, 0, 2))
	c.refused(c.allow(host1+"-new"), "no secret")
	must(t, c.setUser("u", ""))
	wantWarning("shares a secret")
	must(t, c.setUser("u", host1))
	wantWarning(host2 + " cannot log in")
	must(t, c.setUser("second", host2))
	if left := c.r.LimitWarnings(); left != nil {
		t.Errorf("still: %v", left)
	}
}
