package objects

import (
	"cmp"
	"fmt"
	"net/url"
	"path"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/minio/minio-go/v7/pkg/s3utils"

	"github.com/opencurve/curve-nbd/backend"
)

// Location has the address of a store, and the credentials for it.
type Location struct {
	// URL is s3://BUCKET/PREFIX, or the absolute path of a directory. The other fields are for S3.
	URL string `json:"url"`
	// Endpoint is http[s]://HOST[:PORT], "" for Amazon.
	Endpoint     string `json:"endpoint,omitempty"`
	Region       string `json:"region,omitempty"`
	AccessKey    string `json:"access_key,omitempty"`
	SecretKey    string `json:"secret_key,omitempty"`
	SessionToken string `json:"session_token,omitempty"`
	// Expires is the Unix time at which the credentials end, or 0.
	Expires int64 `json:"expires,omitempty"`
	// Profile renews the credentials. It is looked up in the AWS files of the process that opens the store.
	Profile string `json:"profile,omitempty"`
	// InstanceRole has that process ask its machine's metadata service for credentials.
	InstanceRole bool `json:"instance_role,omitempty"`
	// Addressing is "path" for HOST/BUCKET, "virtual" for BUCKET.HOST, or "auto", as is "".
	Addressing string `json:"addressing,omitempty"`
	// DualStack chooses Amazon's hosts that have IPv6 too.
	DualStack bool `json:"dual_stack,omitempty"`
	// Authorities are PEM certificates that are trusted besides the system's.
	Authorities string `json:"authorities,omitempty"`
}

// String leaves the secrets out.
func (l Location) String() string { return l.URL }

// IsDir says whether the store is a directory.
func (l Location) IsDir() bool { return path.IsAbs(l.URL) }

func (l Location) renews() bool { return l.Profile != "" || l.InstanceRole }

// bucket splits the URL. It refuses what may have a secret: KEY:SECRET@, where SECRET may have slashes, or a query.
func (l Location) bucket() (name, prefix string, err error) {
	scheme, rest, _ := strings.Cut(l.URL, "://")
	name, prefix, _ = strings.Cut(rest, "/")
	if !strings.EqualFold(scheme, "s3") || s3utils.CheckValidBucketName(name) != nil || strings.Contains(rest, "?") ||
		strings.Contains(name, ":") && strings.Contains(rest, "@") {
		return "", "", fmt.Errorf("%w: write the place as s3://BUCKET/PREFIX, without credentials or '?', or as a directory", backend.ErrInvalid)
	}
	if strings.ContainsFunc(prefix, unicode.IsControl) || !utf8.ValidString(prefix) {
		return "", "", fmt.Errorf("%w: the prefix has a control character, or is not UTF-8: type it again", backend.ErrInvalid)
	}
	if decoded, err := url.PathUnescape(prefix); err == nil && utf8.ValidString(decoded) {
		prefix = decoded
	}
	return name, path.Clean("/" + prefix)[1:], nil
}

func (l Location) endpoint() (*url.URL, error) {
	u, err := url.Parse(cmp.Or(l.Endpoint, "https://s3.amazonaws.com"))
	if err != nil || u.Host == "" || strings.ContainsAny(l.Endpoint, "@?#") || u.Scheme != "http" && u.Scheme != "https" || len(u.Path) > 1 {
		return nil, fmt.Errorf("%w: write the endpoint as https://HOST[:PORT] or http://HOST[:PORT], without a bucket or credentials", backend.ErrInvalid)
	}
	return u, nil
}

// checkAccess checks all but the URL and the endpoint.
func (l Location) checkAccess() error {
	for name, value := range map[string]string{"access key": l.AccessKey, "session token": l.SessionToken, "region": l.Region} {
		if strings.ContainsFunc(value, unicode.IsControl) {
			return fmt.Errorf("%w: the %s has a newline or another control character: remove it", backend.ErrInvalid, name)
		}
	}
	switch _, known := lookups[l.Addressing]; {
	case !known:
		return fmt.Errorf("%w: the addressing style %.20q is unknown: write path, virtual or auto", backend.ErrInvalid, l.Addressing)
	case len(l.Authorities) > maxAuthoritiesSize:
		return fmt.Errorf("%w: more than %d bytes of authorities: give only that of S3", backend.ErrInvalid, maxAuthoritiesSize)
	case (l.AccessKey == "" || l.SecretKey == "") && !l.renews():
		return fmt.Errorf("%w: no credentials for %s: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give --secret-file, --profile or --instance-role", backend.ErrInvalid, l)
	}
	return nil
}
