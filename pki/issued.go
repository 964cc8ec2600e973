package pki

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// Issued describes a certificate that was issued to a client, or to a server that cannot sign its own.
type Issued struct {
	Name    string
	Role    Role
	Serial  string
	Expires time.Time
	Revoked bool
}

// IssueClient makes a certificate for a client, and writes it into the directory out, with the files that libnbd and
// QEMU look for. It returns backend.ErrExists if out has one already.
func IssueClient(dir, name, out string, life time.Duration) (issued Issued, err error) {
	if err := CheckName(name); err != nil {
		return issued, err
	}
	if _, err := Found(dir); err != nil {
		return issued, err
	}
	return issue(dir, out, request{role: Client, name: name, life: life})
}

// IssueMember writes into out a directory that Open can use on another machine. hosts are the names by which NBD
// clients reach a gateway. It returns backend.ErrInvalid for a bad role or name, and backend.ErrExists if out has such
// a certificate.
func IssueMember(dir string, role Role, name string, hosts []string, out string) (issued Issued, err error) {
	if role == Tenant {
		if err := backend.CheckTenantName(backend.TenantOfCertificate(name)); err != nil {
			return issued, fmt.Errorf("%w; a tenant's certificate is named TENANT or TENANT.SOMETHING", err)
		}
	} else if role == MDS || !slices.Contains(Members, role) {
		return issued, fmt.Errorf("%w: role %q: use %s, %s, %s, %s or %s; an MDS joins with a token", backend.ErrInvalid, role, Admin, Viewer, Tenant, Chunkserver, Gateway)
	}
	if err := CheckName(name); err != nil {
		return issued, err
	}
	return issue(dir, out, request{role: role, name: name, hosts: hosts, life: ClientLife})
}

func issue(dir, out string, r request) (issued Issued, err error) {
	certificateName, _ := certificateFiles(r.role)
	certificatePath := filepath.Join(out, certificateName)
	if _, err := os.Lstat(certificatePath); !errors.Is(err, fs.ErrNotExist) {
		return issued, errors.Join(fmt.Errorf("%w: %s", backend.ErrExists, certificatePath), err)
	}
	err = signing(dir, func(t *trust, a *authority) error {
		if err := disk.MakePrivateDir(out); err != nil {
			return disk.Error("make the directory "+out, err)
		}
		r.serial = t.newSerial(r.name)
		certificate, err := a.issueInto(out, r, time.Now())
		if err != nil {
			return err
		}
		issued = t.describe(certificate)
		// A certificate that is not listed could not be revoked.
		if err := remember(dir, t, certificate); err != nil {
			return errors.Join(err, os.Remove(certificatePath))
		}
		return writeFile(filepath.Join(out, authorityFile), encodeCertificates(t.authorities...))
	})
	return issued, err
}

func (t *trust) describe(c *x509.Certificate) Issued {
	who := nameIn(c)
	return Issued{Name: who.Name, Role: who.Role, Serial: fmt.Sprintf("%x", c.SerialNumber), Expires: c.NotAfter, Revoked: t.refuses(c) || !t.knows(c)}
}

// remember adds certificates to the directory's list of issued ones. A renewed certificate replaces its predecessor.
func remember(dir string, t *trust, certificates ...*x509.Certificate) error {
	list := filepath.Join(dir, clientsDir)
	if err := cmp.Or(os.MkdirAll(list, 0o700), inheritOwner(func(uid, gid int) error { return os.Lchown(list, uid, gid) }, dir)); err != nil {
		return disk.Error("make a directory for the list of certificates", err)
	}
	for _, c := range certificates {
		listed, err := issuedTo(dir, nameIn(c).Name)
		if err != nil {
			return err
		}
		switch i := indexOfCertificate(listed, c); {
		case i < 0:
			listed = append(listed, c)
		case t.supersedes(c, listed[i]):
			listed[i] = c
		default:
			continue
		}
		if err := writeFile(listPath(dir, nameIn(c).Name), encodeCertificates(listed...)); err != nil {
			return err
		}
	}
	return nil
}

// supersedes reports whether c is newer than old, another certificate of the same holder. A first certificate is older
// than any renewed one. Renewed ones are compared by their end, because their start may be backdated.
func (t *trust) supersedes(c, old *x509.Certificate) bool {
	isRenewed := func(c *x509.Certificate) bool { return c.Subject.SerialNumber != "" }
	return t.isCurrent(c) && (!t.isCurrent(old) || isRenewed(c) && (!isRenewed(old) || c.NotAfter.After(old.NotAfter)))
}

func indexOfCertificate(listed []*x509.Certificate, c *x509.Certificate) int {
	return slices.IndexFunc(listed, func(old *x509.Certificate) bool { return firstSerial(old) == firstSerial(c) })
}

func isListed(dir string, c *x509.Certificate) bool {
	listed, _ := issuedTo(dir, nameIn(c).Name)
	return indexOfCertificate(listed, c) >= 0
}

func listPath(dir, name string) string { return filepath.Join(dir, clientsDir, name+".pem") }

func issuedTo(dir, name string) ([]*x509.Certificate, error) {
	if err := CheckName(name); err != nil {
		return nil, err
	}
	text, err := readFile(listPath(dir, name))
	if text == nil || err != nil {
		return nil, err
	}
	certificates, err := parseCertificates(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", listPath(dir, name), err)
	}
	return certificates, nil
}

func listedNames(dir string) (names []string, err error) {
	entries, err := os.ReadDir(filepath.Join(dir, clientsDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, disk.Error("list the certificates", err)
	}
	for _, entry := range entries {
		if name, ok := strings.CutSuffix(entry.Name(), ".pem"); ok && CheckName(name) == nil {
			names = append(names, name)
		}
	}
	return names, nil
}

func issuedIn(dir string) (all []*x509.Certificate, err error) {
	names, err := listedNames(dir)
	for _, name := range names {
		certificates, err := issuedTo(dir, name)
		if err != nil {
			return nil, err
		}
		all = append(all, certificates...)
	}
	return all, err
}

// List returns the certificates that the authority has issued, by name.
func List(dir string) (all []Issued, err error) {
	certificates, err := issuedIn(dir)
	if len(certificates) == 0 {
		return nil, err
	}
	t, err := loadTrust(dir)
	if err != nil {
		return nil, err
	}
	return each.Map(certificates, t.describe), nil
}

// Revoke revokes all certificates that were issued to a name so far, also by other MDS. For the name of another MDS, it
// also replaces the authority, whose key that machine has. All other certificates then stay valid, but no token does.
// Without force, it returns backend.ErrNotFound if no certificate of the name is listed here. It returns
// backend.ErrInvalid for the directory's own MDS.
func Revoke(dir, name string, force bool) error {
	var ofMDS []*x509.Certificate
	err := signing(dir, func(t *trust, _ *authority) error {
		listed, err := issuedTo(dir, name)
		if name == localAdmin { // that certificate is not listed, so that Forget does not wait for it
			listed, force = append(listed, localAdminIn(dir)...), true
		}
		if err != nil || len(listed) == 0 && !force {
			return cmp.Or(err, fmt.Errorf("%w: %q is not in `curve-nbd cert list`: if it has a certificate that this directory does not know, use --force", backend.ErrNotFound, name))
		}
		own := heldIn(dir)
		isOwnMDS := func(c *x509.Certificate) bool { return nameIn(c).Role == MDS && indexOfCertificate(own, c) >= 0 }
		others := slices.DeleteFunc(slices.Clone(listed), isOwnMDS)
		if len(others) == 0 && len(listed) > 0 {
			return fmt.Errorf("%w: %s is the MDS of this directory, and can sign itself another certificate: run this on the machine of another MDS", backend.ErrInvalid, name)
		}
		t.revokeName(name, others)
		ofMDS = slices.DeleteFunc(others, func(c *x509.Certificate) bool { return nameIn(c).Role != MDS })
		return t.save(dir)
	})
	if err != nil || len(ofMDS) == 0 {
		return err
	}
	return departure{}.carryOut(context.Background(), dir, ofMDS)
}

// localAdminIn returns the certificate that commands have made for themselves, if there is one.
func localAdminIn(dir string) []*x509.Certificate {
	text, _, _ := readPair(dir, Admin)
	chain, _ := parseCertificates(text)
	return slices.DeleteFunc(chain, func(c *x509.Certificate) bool { return nameIn(c).Name != localAdmin })
}
