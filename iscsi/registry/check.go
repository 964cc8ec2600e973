package registry

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/nqn"
	"github.com/opencurve/curve-nbd/iscsi"
)

// Bounds of one target. The size of its record is also bounded, by backend.MaxRecordData.
const (
	MaxUnits  = 1024
	maxAccess = 1024
	maxUsers  = 256
	// maxAlias and maxUser are the longest text values that RFC 7143 allows (6.1).
	maxAlias = 255
	maxUser  = 255
	// maxSecret is the longest that initiators accept; Windows accepts 12 to 16 bytes. The shortest
	// is iscsi.MinSecret.
	maxSecret = 255
)

// check returns ErrInvalid for a target that breaks a rule. It is called before a target is
// stored and after it was loaded.
func (t *Target) check() error {
	if name, err := ParseName(t.Name); err != nil || name != t.Name {
		return fmt.Errorf("%w: target name %q: %w", backend.ErrInvalid, t.Name, cmp.Or(err, errNotLower))
	}
	if err := checkText("alias", t.Alias, maxAlias); err != nil && t.Alias != "" {
		return err
	}
	if err := cmp.Or(t.checkUnits(), t.checkNamespaces()); err != nil {
		return err
	}
	if err := t.checkAccess(); err != nil {
		return err
	}
	return checkLogin(t.Name, t.Users, t.Mutual)
}

var errNotLower = fmt.Errorf("%w: write it in lower case", iscsi.ErrName)

func (t *Target) checkUnits() error {
	if len(t.Units) > MaxUnits {
		return fmt.Errorf("%w: %d units: at most %d", backend.ErrInvalid, len(t.Units), MaxUnits)
	}
	volumes := make(map[backend.VolumeID]int, len(t.Units))
	last := -1
	for _, u := range t.Units {
		switch other, twice := volumes[u.ID]; {
		case u.Number < 0 || u.Number > iscsi.MaxLUN:
			return fmt.Errorf("%w: unit %d: use 0 to %d", backend.ErrInvalid, u.Number, iscsi.MaxLUN)
		case u.Number <= last:
			return fmt.Errorf("%w: unit %d after unit %d", backend.ErrInvalid, u.Number, last)
		case twice:
			return fmt.Errorf("%w: units %d and %d are the same volume %q", backend.ErrInvalid, other, u.Number, u.Volume)
		case u.PhysicalBlock != 512 && u.PhysicalBlock != DefaultPhysicalBlock:
			return fmt.Errorf("%w: unit %d with physical blocks of %d bytes: use 512 or %d", backend.ErrInvalid, u.Number, u.PhysicalBlock, DefaultPhysicalBlock)
		case u.LogicalBlock != 0 && u.LogicalBlock != 512 && u.LogicalBlock != DefaultPhysicalBlock:
			return fmt.Errorf("%w: unit %d with logical blocks of %d bytes: use 512 or %d", backend.ErrInvalid, u.Number, u.LogicalBlock, DefaultPhysicalBlock)
		case u.ID == 0:
			return fmt.Errorf("%w: unit %d has no volume", backend.ErrInvalid, u.Number)
		}
		if err := checkText("volume", u.plainVolume(), maxVolumeName); err != nil {
			return err
		}
		volumes[u.ID], last = u.Number, u.Number
	}
	return nil
}

// plainVolume is the name of the volume for checkText. On CurveBS, where a unit has a LogicalBlock, a name may
// have any character.
func (u Unit) plainVolume() string {
	if u.LogicalBlock == 0 {
		return u.Volume
	}
	return strings.Repeat("x", len(u.Volume))
}

// maxVolumeName bounds the name of a volume. The metadata have checked the rest.
const maxVolumeName = 255

func (t *Target) checkAccess() error {
	if len(t.Access) > maxAccess {
		return fmt.Errorf("%w: %d initiators: at most %d", backend.ErrInvalid, len(t.Access), maxAccess)
	}
	seen := make(map[string]bool, len(t.Access))
	for _, a := range t.Access {
		name, err := parseInitiator(t.Name, a.Initiator)
		switch {
		case err != nil:
			return err
		case name != a.Initiator:
			return fmt.Errorf("%w: initiator %q: %w", backend.ErrInvalid, a.Initiator, errNotLower)
		case seen[name]:
			return fmt.Errorf("%w: initiator %q twice", backend.ErrInvalid, name)
		case len(a.Units) > MaxUnits:
			return fmt.Errorf("%w: initiator %q with %d units: at most %d", backend.ErrInvalid, name, len(a.Units), MaxUnits)
		}
		seen[name] = true
		last := -1
		for _, n := range a.Units {
			if n <= last || n > iscsi.MaxLUN {
				return fmt.Errorf("%w: initiator %q with unit %d after %d: use ascending numbers up to %d", backend.ErrInvalid, name, n, last, iscsi.MaxLUN)
			}
			last = n
		}
	}
	return nil
}

// parseInitiator is parseNameFor that accepts AnyInitiator, too.
func parseInitiator(target, s string) (string, error) {
	if strings.EqualFold(s, AnyInitiator) {
		return AnyInitiator, nil
	}
	name, err := parseNameFor(target, s)
	if err != nil {
		return "", fmt.Errorf("%w: initiator: %w; or %q", backend.ErrInvalid, err, AnyInitiator)
	}
	return name, nil
}

// checkLogin checks CHAP users and the credential of the target.
func checkLogin(target string, users []Credential, mutual *Credential) error {
	if len(users) > maxUsers {
		return fmt.Errorf("%w: %d users: at most %d", backend.ErrInvalid, len(users), maxUsers)
	}
	for i, u := range users {
		if err := u.check(target); err != nil {
			return err
		}
		if i > 0 && users[i-1].Name >= u.Name {
			return fmt.Errorf("%w: user %q after user %q", backend.ErrInvalid, u.Name, users[i-1].Name)
		}
	}
	if mutual == nil {
		return nil
	}
	if err := mutual.check(target); err != nil {
		return err
	}
	if i := slices.IndexFunc(users, func(u Credential) bool { return u.Secret.Equal(mutual.Secret) }); i >= 0 {
		return fmt.Errorf("%w: user %q: %w", backend.ErrInvalid, users[i].Name, iscsi.ErrCHAPSame)
	}
	return nil
}

func (c Credential) check(target string) error {
	if err := checkText("user", c.Name, maxUser); err != nil {
		return err
	}
	missing := c.Missing() != nil // it was checked before it was sealed
	if nqn.Is(target) && !missing {
		if err := nqn.CheckSecret(c.Secret.RevealForStorage()); err != nil {
			return fmt.Errorf("%w: user %q: %w", backend.ErrInvalid, c.Name, err)
		}
	}
	if n := c.Secret.Len(); !missing && (n < iscsi.MinSecret || n > maxSecret) {
		return fmt.Errorf("%w: the secret of user %q has %d bytes: give %d to %d (Windows takes 12 to 16)", backend.ErrInvalid, c.Name, n, iscsi.MinSecret, maxSecret)
	}
	if c.Initiator == "" {
		return nil
	}
	name, err := parseNameFor(target, c.Initiator)
	if err == nil && name != c.Initiator {
		err = errNotLower
	}
	if err != nil {
		return fmt.Errorf("%w: initiator of user %q: %w", backend.ErrInvalid, c.Name, err)
	}
	return nil
}

// checkText refuses text that cannot be printed or sent in a login.
func checkText(what, s string, most int) error {
	switch {
	case s == "":
		return fmt.Errorf("%w: %s is empty", backend.ErrInvalid, what)
	case len(s) > most:
		return fmt.Errorf("%w: %s of %d bytes: at most %d", backend.ErrInvalid, what, len(s), most)
	case !utf8.ValidString(s) || strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }):
		return fmt.Errorf("%w: %s %q: use printable UTF-8", backend.ErrInvalid, what, s)
	}
	return nil
}
