package pki

// This file gets a server its certificates. The first MDS makes the authority, other servers join with a token
// or share its directory, and a gateway without a cluster makes an authority of its own for NBD clients.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/text/textfile"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/storekey"
)

// Config says how a server secures its connections.
type Config struct {
	// Mode applies between the servers of a cluster. Every member of a cluster needs one.
	Mode Mode
	// Dir has the certificates. Missing ones are made there.
	Dir string
	// Token, or the path of a file with it, gets the first certificate from an MDS on another machine.
	Token string
	// Names are further host names and addresses for the certificate of a gateway.
	Names []string
	// StoreKey is the path of the store key, or "" for the one in Dir.
	StoreKey string
	// Now is the time of day for certificates and tokens; time.Now if it is nil.
	Now func() time.Time
}

// Links returns the links of a server, nil without TLS. mds has the addresses of its MDS: none for the
// first MDS, which makes the authority. Other servers join with their token, or wait for an MDS that shares
// their directory, until ctx ends.
func (c Config) Links(ctx context.Context, role Role, mds []string, log *slog.Logger) (*Links, error) {
	mode, dir := c.Mode, c.Dir
	if err := mode.Check(); err != nil {
		return nil, err
	}
	if mode != ModeRequire {
		log.Warn(ModeWarning(string(mode)))
	}
	if mode == ModeOff {
		return nil, nil
	}
	o := c.Options(role, log)
	if err := c.foundOrJoin(ctx, mds, o); err != nil {
		return nil, err
	}
	var missing error
	for n := range waits.Polls(ctx) {
		links, err := OpenLinks(dir, mode, o)
		if !errors.Is(err, ErrNoCertificate) {
			return links, err
		}
		missing = fmt.Errorf("%w: start the MDS, if it belongs on this machine. If not, run `curve-nbd token create --role %s` on its machine, and give the token here with --token", err, role)
		if n == 0 {
			log.Warn("waiting for a certificate", "error", missing)
		}
	}
	return nil, fmt.Errorf("%w: %w (%w)", backend.ErrUnreachable, missing, ctx.Err())
}

// StoreKeys reads the store key.
func (c Config) StoreKeys() *storekey.Ring {
	return storekey.Load(cmp.Or(c.StoreKey, filepath.Join(c.Dir, storekey.FileName)))
}

// Options describes the certificate that this machine needs for a role.
func (c Config) Options(role Role, log *slog.Logger) Options {
	o := Options{Role: role, Name: certificateName(HostName()), Logger: log, Now: c.Now}
	if role == Gateway { // it shows the same certificate to NBD clients
		o.Hosts = func() []string { return hostsOf([]net.Addr{&net.TCPAddr{IP: net.IPv4zero}}, c.Names) }
	}
	return o
}

func (c Config) foundOrJoin(ctx context.Context, mds []string, o Options) error {
	token, err := c.ReadToken()
	switch {
	case err != nil:
		return err
	case token != "" && len(mds) == 0:
		return plain.UsageErrorf("--token is for joining a cluster: name one of its MDS with --join HOST:PORT")
	case token != "":
		return join(ctx, c.Dir, token, mds, o)
	case len(mds) > 0:
		return nil
	}
	made, err := Found(c.Dir)
	if err != nil {
		return fmt.Errorf("certificates of the cluster: %w (--tls-dir)", err)
	}
	if made {
		o.Logger.Info("made a new authority for certificates: back it up; servers on other machines join with `curve-nbd token create`", "directory", c.Dir)
	}
	return nil
}

// ModeWarning returns the warning for a value of --tls that admits unauthenticated peers, and "" for any other.
func ModeWarning(mode string) string {
	if mode == "" || mode == string(ModeRequire) {
		return ""
	}
	return fmt.Sprintf("--tls %s: whoever reaches a server of the cluster can read and change every volume", mode)
}

// maxTokenFile bounds the size of a token's file, in bytes.
const maxTokenFile = 4096

// ReadToken returns the configured token, or "" if there is none. Its errors do not repeat the value, which may be most
// of a secret.
func (c Config) ReadToken() (string, error) {
	given := strings.TrimSpace(c.Token)
	if token := textfile.Value(given); given == "" || strings.HasPrefix(token, TokenPrefix) {
		return token, nil
	}
	file, err := os.Open(given)
	if err != nil {
		return "", plain.UsageErrorf("the token does not begin with %q, and is no file either (%v): give the whole line that `curve-nbd token create` has printed, or for `cluster join` the token of `curve-nbd cluster token`",
			TokenPrefix, errors.Unwrap(err))
	}
	defer file.Close()
	text, err := textfile.ReadFrom(file, given, maxTokenFile)
	return textfile.Value(text), err
}

// HostName is this machine's name, for others to read.
func HostName() string {
	host, err := os.Hostname()
	if err != nil {
		return "unknown host"
	}
	return host
}
