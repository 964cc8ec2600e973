package objects

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"regexp"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	// attempts is how often a request is tried before its error is returned.
	attempts = 5
	// maxRetryAfter bounds the wait that a server may ask for, in units of the first pause.
	maxRetryAfter = 50
)

var lookups = map[string]minio.BucketLookupType{
	"": minio.BucketLookupAuto, "auto": minio.BucketLookupAuto, "path": minio.BucketLookupPath, "virtual": minio.BucketLookupDNS,
}

// route is a client for one region and one style of addressing. The server may ask for others.
type route struct {
	*minio.Core
	region string
	lookup minio.BucketLookupType
}

func (b *bucket) client() *route { return b.route.Load() }

func (b *bucket) setRoute(region string, lookup minio.BucketLookupType) error {
	if net.ParseIP(b.endpoint.Hostname()) != nil {
		lookup = minio.BucketLookupPath
	}
	client, err := minio.NewCore(b.endpoint.Host, &minio.Options{
		Creds: credentials.New(b.keyring), Secure: b.endpoint.Scheme == "https", Region: region, BucketLookup: lookup,
		Transport: strictTransport{watchedTransport{b.transport}}, MaxRetries: 1, // bucket.do retries instead, also when the body of an answer breaks off
	})
	if err != nil {
		return fmt.Errorf("%w: %w", backend.ErrInvalid, err)
	}
	// The library's default is the dual-stack hosts, which miss the private DNS of a VPC endpoint.
	client.SetS3EnableDualstack(b.where.DualStack || strings.Contains(b.endpoint.Host, ".dualstack."))
	b.route.Store(&route{client, region, lookup})
	return nil
}

// reroute switches the client after a refusal that names the bucket's region or demands virtual hosts, and reports
// whether it did. If the region is refused and no other is named, the region is cleared, so that the library looks it
// up: a profile's region may be meant for another server.
func (b *bucket) reroute(used *route, cause error, region string) bool {
	switch {
	case cause == errRegion && region != used.region && regexp.MustCompile(`^[\w-]{0,64}$`).MatchString(region):
		return b.setRoute(region, used.lookup) == nil
	case cause == errPathStyle && used.lookup == minio.BucketLookupAuto:
		return b.setRoute(used.region, minio.BucketLookupDNS) == nil
	}
	return false
}

// do makes a request, and repeats it while that may help.
func (b *bucket) do(ctx context.Context, verb, name string, request func(context.Context) error) error {
	if !b.asOf.IsZero() {
		return b.doOrDeny(ctx, ErrPastDenied, verb, name, request)
	}
	return b.doOrDeny(ctx, errPolicy, verb, name, request)
}

// doOrDeny is like do. If a policy forbids the request, its error wraps denial, which names the permissions.
func (b *bucket) doOrDeny(ctx context.Context, denial error, verb, name string, request func(context.Context) error) error {
	var refused *keys
	for attempt := 1; ; attempt++ {
		signer, err := b.keyring.fresh(ctx, refused)
		if err != nil {
			return err
		}
		used, seen := b.client(), &exchange{host: b.endpoint.Host}
		if err = request(context.WithValue(ctx, exchangeKey{}, seen)); err == nil {
			return nil
		}
		cause, pause := classify(err, seen), b.timeouts.pause<<(attempt-1)
		pause = max(pause+rand.N(pause/2+1), min(seen.retryAfter, maxRetryAfter*b.timeouts.pause))
		switch {
		case cause == errPolicy:
			cause = denial
		case attempt == attempts:
		case b.reroute(used, cause, minio.ToErrorResponse(err).Region):
			continue
		case refused == nil && b.where.renews() && mayBeStale(cause):
			refused = signer
			continue
		case errors.Is(cause, backend.ErrUnreachable) && waits.Sleep(ctx, pause):
			continue
		}
		detail := oneLine(b.keyring.now.Load().redact(signer.redact(detailOf(err))))
		return fmt.Errorf("%w (%s s3://%s/%s at %s: %s)", cause, verb, b.name, oneLine(b.key(name)), seen.host, detail)
	}
}
