package pki

import (
	"crypto/ed25519"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// settling is how long servers that share the directory take to renew their certificates.
const settling = 2 * refreshEvery

// Found makes an authority in the directory, unless it has one. It says whether it did.
func Found(dir string) (made bool, err error) {
	if _, err := loadTrust(dir); !errors.Is(err, ErrNoCertificate) {
		return false, err
	}
	err = locked(dir, func() error {
		if _, err := loadTrust(dir); !errors.Is(err, ErrNoCertificate) {
			return err
		}
		// If there are no certificates, any key was left by an interrupted Found, and can be overwritten.
		if issued, _ := fs.Glob(os.DirFS(dir), "*-cert.pem"); len(issued) > 0 {
			return fmt.Errorf("%w: %s has %s, but no %s, and a new authority would lock out every client: "+
				"put that file back, of which clients have a copy, or begin with an empty directory", backend.ErrInvalid, dir, issued[0], authorityFile)
		}
		public, private, err := ed25519.GenerateKey(nil)
		if err != nil {
			return err
		}
		a, err := newAuthority(newCluster(), public, time.Now())
		if err != nil {
			return err
		}
		made = true
		t := &trust{authorities: []*x509.Certificate{a.certificate}}
		t.keys = append(t.keys, a.key, private)
		return t.save(dir)
	})
	return made, err
}

// signing runs do with the authority of a directory, while no other process changes that.
func signing(dir string, do func(*trust, *authority) error) error {
	return locked(dir, func() error {
		t, err := loadTrust(dir)
		if err != nil && !errors.Is(err, ErrNoCertificate) {
			return err
		}
		if t == nil || t.signer() == nil {
			return fmt.Errorf("%w: %s has no %s of this program: do this where an MDS runs, or with the tools that made the authority",
				backend.ErrInvalid, dir, authorityKeyFile)
		}
		return do(t, t.signer())
	})
}

// Renew creates a new authority. Servers get its certificates automatically. The old authority is trusted until Forget.
// Renew returns backend.ErrInvalid if the directory cannot sign.
func Renew(dir string) error {
	return signing(dir, func(t *trust, old *authority) error {
		if err := t.renew(old, nil); err != nil {
			return err
		}
		return t.save(dir)
	})
}

// renew adds the authority that follows old.
func (t *trust) renew(old *authority, lockout []*url.URL) error {
	birth := later(time.Now(), creationTime(old.certificate).Add(1)) // the old birth may come from a clock that was ahead
	a, err := newAuthority(old.cluster, grantKeyIn(old.certificate), birth, lockout...)
	if err != nil {
		return err
	}
	bridge, err := old.crossSign(a)
	if err == nil {
		t.authorities, t.bridges, t.keys = append(t.authorities, a.certificate), append(t.bridges, bridge), append(t.keys, a.key)
	}
	return err
}

// Forget revokes all authorities but the newest. Unless forced, it returns backend.ErrBusy while that would
// lock somebody out.
func Forget(dir string, force bool) error {
	return signing(dir, func(t *trust, _ *authority) error {
		if !force && len(t.authorities) > 1 {
			if err := checkAllRenewed(dir, t); err != nil {
				return err
			}
		}
		for _, old := range t.authorities[1:] {
			t.revoked[firstSerial(old)] = true
		}
		return t.save(dir)
	})
}

func checkAllRenewed(dir string, t *trust) error {
	all, err := issuedIn(dir)
	if err != nil {
		return err
	}
	renewed := map[Name]bool{}
	for _, c := range all {
		renewed[nameIn(c)] = renewed[nameIn(c)] || t.isCurrent(c)
	}
	var left []string
	for _, c := range all {
		if who := nameIn(c); !renewed[who] && t.knows(c) && !t.refuses(c) && time.Now().Before(c.NotAfter) {
			left = append(left, fmt.Sprintf("%s %s", who.Role, who.Name))
		}
	}
	if len(left) > 0 {
		return fmt.Errorf("%w: only the old authority has signed for %s. Servers that run renew within a minute, if they can write their --tls-dir; give the others new certificates, or lock them out with --force",
			backend.ErrBusy, strings.Join(left, ", "))
	}
	if age := time.Since(creationTime(t.authorities[0])); age >= 0 && age < settling {
		return fmt.Errorf("%w: the servers of this machine may not have renewed yet: try again in %v", backend.ErrBusy, settling)
	}
	return nil
}
