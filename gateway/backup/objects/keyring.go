package objects

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os/exec"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"
	"golang.org/x/sync/semaphore"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/backup/awsconfig"
)

// renewalMargin is how long before their end credentials are renewed, at most.
const renewalMargin = 5 * time.Minute

// keys are immutable credentials, so they can be compared by pointer.
type keys struct {
	credentials.Value
	renewAt time.Time // zero for never
}

func keysOf(v credentials.Value) *keys {
	v.SignerType = credentials.SignatureV4
	if v.Expiration.IsZero() {
		return &keys{Value: v}
	}
	return &keys{v, v.Expiration.Add(-min(renewalMargin, time.Until(v.Expiration)/2))}
}

// keyring has the present credentials of a bucket. It is a credentials.Provider that does no IO.
type keyring struct {
	where    Location
	network  awsconfig.Network
	now      atomic.Pointer[keys]
	renewing *semaphore.Weighted
}

func newKeyring(l Location, n awsconfig.Network) *keyring {
	k := &keyring{where: l, network: n, renewing: semaphore.NewWeighted(1)}
	v := credentials.Value{AccessKeyID: l.AccessKey, SecretAccessKey: l.SecretKey, SessionToken: l.SessionToken}
	if l.Expires != 0 {
		v.Expiration = time.Unix(l.Expires, 0)
	}
	k.now.Store(keysOf(v))
	return k
}

func networkOf(endpoint *url.URL, transport *http.Transport) awsconfig.Network {
	if strings.Contains(endpoint.Host, ".amazonaws.") {
		return awsconfig.Network{Transport: transport}
	}
	return awsconfig.Network{Transport: transport, Server: endpoint.String()}
}

func (k *keyring) IsExpired() bool { return true } // so that the library keeps no copy

func (k *keyring) Retrieve() (credentials.Value, error) { return k.now.Load().Value, nil }

func (k *keyring) RetrieveWithCredContext(*credentials.CredContext) (credentials.Value, error) {
	return k.Retrieve()
}

// fresh returns the credentials for a request. It renews them if they end soon, or are those that S3 has refused.
func (k *keyring) fresh(ctx context.Context, refused *keys) (*keys, error) {
	old := k.now.Load()
	due := old == refused || old.AccessKeyID == "" || !old.renewAt.IsZero() && time.Now().After(old.renewAt)
	if !due || !k.where.renews() {
		return old, nil
	}
	if err := k.renewing.Acquire(ctx, 1); err != nil {
		return nil, fmt.Errorf("the source of the credentials is %w: %v", backend.ErrUnreachable, err)
	}
	defer k.renewing.Release(1)
	if now := k.now.Load(); now != old {
		return now, nil
	}
	v, err := k.fetch(ctx)
	if err == nil && v.AccessKeyID == "" {
		err = errors.New("it has no credentials")
	}
	switch {
	case err == nil:
	case old != refused && time.Now().Before(old.Expiration):
		v = old.Value // keep the old ones, and try again later
	case errors.As(err, new(*exec.ExitError)): // the program has worked before, so tasks wait for it
		return nil, fmt.Errorf("%w: the credentials of the profile %q cannot be renewed: %s", backend.ErrUnreachable, k.where.Profile, oneLine(err.Error()))
	case k.where.InstanceRole:
		return nil, noCredentials("the gateway gets no credentials for --instance-role: attach a role to its machine", err)
	default:
		return nil, noCredentials(fmt.Sprintf("the credentials have expired or are refused, and the gateway cannot renew them: "+
			"the profile %q must work for the gateway's user", k.where.Profile), err)
	}
	k.now.Store(keysOf(v))
	return k.now.Load(), nil
}

// fetch gets new credentials. It reads only this process's own AWS files, because a client that names a location must
// not be able to choose a program that runs here.
func (k *keyring) fetch(ctx context.Context) (credentials.Value, error) {
	if k.where.InstanceRole {
		return awsconfig.InstanceRole(ctx, k.network)
	}
	p, err := awsconfig.Load(k.where.Profile)
	if err != nil {
		return credentials.Value{}, err
	}
	return p.Credentials(ctx, k.network)
}

func noCredentials(what string, cause error) error {
	class := backend.ErrDenied
	if _, away := errors.AsType[*url.Error](cause); away {
		class = backend.ErrUnreachable
	}
	return fmt.Errorf("%w: %s (%s)", class, what, oneLine(cause.Error()))
}

// redact removes the secrets from the text of an error, since some servers quote the request.
func (k *keys) redact(text string) string {
	for _, secret := range []string{k.SecretAccessKey, k.SessionToken} {
		if len(secret) >= 8 { // replacing a shorter one inside other words would reveal it
			text = strings.ReplaceAll(text, secret, "***")
		}
	}
	return text
}
