package lazyimport

import (
	"fmt"
	"net"
	"net/url"
	"path/filepath"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/nbd/client"
)

// maxURI is the longest name of a source that the metadata take.
const maxURI = 512

// ParseURI reads the URI of an export, and makes its paths absolute. The URI is stored and shown, so parts that may be
// secrets are refused without being repeated.
func ParseURI(uri string) (t client.Target, err error) {
	u, err := url.Parse(uri)
	if err != nil || u.User != nil || u.Fragment != "" || len(uri) > maxURI {
		return t, fmt.Errorf("%w: give the URI as nbd://HOST[:PORT]/EXPORT, nbds://HOST[:PORT]/EXPORT?tls-certificates=DIR or nbd+unix:///EXPORT?socket=PATH, without a user, in at most %d bytes", backend.ErrInvalid, maxURI)
	}
	for key := range u.Query() {
		if key != "socket" && (key != "tls-certificates" || u.Scheme == "nbd" || u.Scheme == "nbd+unix") {
			return t, fmt.Errorf("%w: the URI has the parameter %q: nbds takes only tls-certificates, and nbd+unix only socket", backend.ErrInvalid, key)
		}
	}
	t, err = client.ParseURI(uri)
	switch {
	case t.Network == "unix":
		t.Address, err = filepath.Abs(t.Address)
	case t.Certificates != "":
		t.Certificates, err = filepath.Abs(t.Certificates)
	}
	return t, err
}

// URI writes the address of an export so that ParseURI reads it back.
func URI(t client.Target) string {
	escape := func(path string) string {
		return strings.NewReplacer("%2F", "/", "+", "%20").Replace(url.QueryEscape(path))
	}
	u := url.URL{Scheme: "nbd", Host: t.Address, Path: "/" + t.Export}
	if t.Network == "unix" {
		u.Scheme, u.Host, u.RawQuery = "nbd+unix", "", "socket="+escape(t.Address)
	}
	if t.Encrypted {
		u.Scheme = "nbds"
	}
	if t.Certificates != "" {
		u.RawQuery = "tls-certificates=" + escape(t.Certificates)
	}
	return u.String()
}

// IsLocal reports whether the address is meaningful only on this machine.
func IsLocal(t client.Target) bool {
	host, _, _ := net.SplitHostPort(t.Address)
	ip := net.ParseIP(host)
	return t.Network == "unix" || host == "localhost" || ip.IsLoopback() || ip.IsUnspecified()
}
