package objects

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/backup/awsconfig"
)

// Lookup says where Complete finds what a Location lacks.
type Lookup struct {
	// Profile is one of ~/.aws; "" for $AWS_PROFILE, or the default one. With NoProfile, none is read.
	Profile   string
	NoProfile bool
	// CAFile is "" for $AWS_CA_BUNDLE, or that of the profile.
	CAFile string
	// Warn, if set, is called for settings that cannot be read, unless the caller has asked for them, which makes that
	// an error.
	Warn func(error)
}

// Complete fills the empty fields of an S3 location from the files of the AWS tools. For credentials, it may run the
// profile's program or assume its role. Errors wrap ErrInvalid, ErrDenied or ErrUnreachable.
func (l *Location) Complete(ctx context.Context, from Lookup) error {
	optional := func(err error, needed bool) error {
		if err != nil && needed {
			return fmt.Errorf("%w: %v", backend.ErrInvalid, err)
		}
		if err != nil && from.Warn != nil {
			from.Warn(err)
		}
		return nil
	}
	needsKeys := l.AccessKey == "" && l.SecretKey == "" && !l.InstanceRole
	var p awsconfig.Profile
	var err error
	if !from.NoProfile {
		p, err = awsconfig.Load(cmp.Or(from.Profile, os.Getenv("AWS_PROFILE"), os.Getenv("AWS_DEFAULT_PROFILE")))
	}
	if err := optional(err, needsKeys || from.Profile != ""); err != nil {
		return err
	}
	l.takeSettings(p)
	file := from.CAFile
	if !strings.HasPrefix(l.Endpoint, "http://") {
		file = cmp.Or(file, os.Getenv("AWS_CA_BUNDLE"), p.Path("ca_bundle"))
	}
	if file != "" && l.Authorities == "" {
		l.Authorities, err = readAuthorities(file)
		if err := optional(err, from.CAFile != ""); err != nil {
			return err
		}
	}
	if needsKeys {
		return l.takeCredentials(ctx, p)
	}
	return nil
}

func (l *Location) takeSettings(p awsconfig.Profile) {
	l.Endpoint = cmp.Or(l.Endpoint, p.Endpoint("s3"))
	l.Region = cmp.Or(l.Region, p.Get("region"))
	l.Addressing = cmp.Or(l.Addressing, p.Get("s3.addressing_style"), p.Get("addressing_style"))
	dualStack := cmp.Or(os.Getenv("AWS_USE_DUALSTACK_ENDPOINT"), p.Get("s3.use_dualstack_endpoint"), p.Get("use_dualstack_endpoint"))
	l.DualStack = l.DualStack || strings.EqualFold(dualStack, "true")
}

func (l *Location) takeCredentials(ctx context.Context, p awsconfig.Profile) error {
	endpoint, err := l.endpoint()
	if err != nil {
		return err
	}
	transport := defaultTimeouts.transport(l.Authorities)
	defer transport.CloseIdleConnections()
	v, err := p.Credentials(ctx, networkOf(endpoint, transport))
	if err != nil {
		return noCredentials("no credentials", err)
	}
	l.AccessKey, l.SecretKey, l.SessionToken = v.AccessKeyID, v.SecretAccessKey, v.SessionToken
	if p.IsTemporary() {
		l.Profile, l.Expires = p.Name, max(0, v.Expiration.Unix())
	}
	return nil
}
