package pki

import (
	"crypto/x509"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
)

// Role says what the holder of a certificate may do.
type Role string

// Roles.
const (
	// MDS and Chunkserver are the servers of a cluster.
	MDS         Role = "mds"
	Chunkserver Role = "chunkserver"
	// Gateway serves volumes.
	Gateway Role = "gateway"
	// Admin inspects and changes a cluster with commands.
	Admin Role = "admin"
	// Viewer only inspects a cluster.
	Viewer Role = "viewer"
	// Tenant calls the API of a gateway, about the volumes of one tenant.
	Tenant Role = "tenant"
	// Client opens volumes over NBD.
	Client Role = "client"
	// authorityRole is the role in an authority's own certificate.
	authorityRole Role = "ca"
)

// Members are the roles that may call the servers of a cluster.
var Members = []Role{MDS, Chunkserver, Gateway, Admin, Viewer}

var roles = append([]Role{Client, Tenant, authorityRole}, Members...)

// Name identifies the holder of a certificate. As a text it is curve://CLUSTER/ROLE/NAME.
type Name struct {
	// Cluster is a random text that all certificates of one authority share, and those of the
	// authority that follows it.
	Cluster string
	Role    Role
	Name    string
}

const scheme = "curve"

// namePattern admits only names that need no escaping in file names, URLs and logs.
var namePattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

func (n Name) String() string { return n.url().String() }

func (n Name) url() *url.URL {
	return &url.URL{Scheme: scheme, Host: n.Cluster, Path: "/" + string(n.Role) + "/" + n.Name}
}

// parseName reads a certificate's URI. ok is false if it is of another scheme.
func parseName(u *url.URL) (n Name, ok bool, err error) {
	if u.Scheme != scheme {
		return n, false, nil
	}
	role, name, _ := strings.Cut(strings.TrimPrefix(u.Path, "/"), "/")
	n = Name{Cluster: u.Host, Role: Role(role), Name: name}
	if !slices.Contains(roles, n.Role) || !namePattern.MatchString(name) || !namePattern.MatchString(n.Cluster) || n.String() != u.String() {
		return Name{}, true, fmt.Errorf("%w: %q in a certificate is no name", backend.ErrInvalid, u)
	}
	return n, true, nil
}

// nameOf returns the name in a certificate, and the zero Name if it has none.
func nameOf(c *x509.Certificate) (Name, error) {
	var found Name
	for _, u := range c.URIs {
		n, ok, err := parseName(u)
		switch {
		case err != nil:
			return Name{}, err
		case ok && found != Name{}:
			return Name{}, fmt.Errorf("%w: a certificate has two names, %s and %s", backend.ErrInvalid, found, n)
		case ok:
			found = n
		}
	}
	return found, nil
}

// nameIn is nameOf, with the zero Name for a malformed one too.
func nameIn(c *x509.Certificate) Name {
	name, _ := nameOf(c)
	return name
}

// CheckName returns backend.ErrInvalid if name is not valid in a certificate.
func CheckName(name string) error {
	if !namePattern.MatchString(name) {
		return fmt.Errorf("%w: name %q: use up to 63 letters, digits, dots, dashes and underscores, a letter or digit first", backend.ErrInvalid, name)
	}
	return nil
}

// shortName truncates a host name, which appears twice in a certificate, to keep handshakes small: see smallKeys.
func shortName(host string) string { return fmt.Sprintf("%.32s", host) }
