package awsconfig

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/opencurve/curve-nbd/internal/text/textfile"
)

const (
	// maxAnswerSize bounds what a program or a service returns as credentials.
	maxAnswerSize = 64 << 10
	maxRoleChain  = 8
	fetchTime     = time.Minute
	metadataTime  = 5 * time.Second
)

// Network is how the services that give out credentials are reached.
type Network struct {
	Transport *http.Transport
	// Server is the endpoint of an S3 that is not Amazon's. Roles are assumed there, unless another STS is named.
	Server string
}

// IsTemporary says whether the profile is expected to yield other credentials later.
func (p Profile) IsTemporary() bool {
	return cmp.Or(p.Get("aws_session_token"), p.Get("role_arn"), p.Get("credential_process"), p.Get("sso_role_name")) != ""
}

// Credentials may run a program or ask a service. They are empty if the profile has none.
func (p Profile) Credentials(ctx context.Context, n Network) (credentials.Value, error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTime)
	defer cancel()
	v, err := p.assumeRole(ctx, n, 0)
	if err != nil {
		return v, fmt.Errorf("profile %q: %w", p.Name, err)
	}
	return v, nil
}

// assumeRole returns the credentials of the profile's role, or its own if it has no role.
func (p Profile) assumeRole(ctx context.Context, n Network, depth int) (v credentials.Value, err error) {
	role, source := p.Get("role_arn"), Profile{p.Get("source_profile"), p.all}
	switch tokenFile := p.Path("web_identity_token_file"); {
	case role == "":
		return p.ownCredentials(ctx, n)
	case tokenFile != "":
		return fetch(ctx, n.Transport, p.webIdentity(n, role, tokenFile))
	case source.Name == "":
		return v, errors.New("role_arn needs source_profile or web_identity_token_file; for the role of the gateway's machine, give --instance-role")
	case p.Get("mfa_serial") != "":
		return v, errors.New("mfa_serial is not supported: use a credential_process")
	case depth == maxRoleChain:
		return v, fmt.Errorf("source_profile leads through more than %d profiles: remove the circle", maxRoleChain)
	case source.Name == p.Name:
		v, err = source.ownCredentials(ctx, n)
	default:
		v, err = source.assumeRole(ctx, n, depth+1)
	}
	if err != nil {
		return v, err
	}
	if v.AccessKeyID == "" {
		return v, fmt.Errorf("its source_profile %q has no credentials", source.Name)
	}
	seconds, _ := strconv.Atoi(p.Get("duration_seconds")) // 0 is the server's default
	return fetch(ctx, n.Transport, &credentials.STSAssumeRole{STSEndpoint: p.sts(n), Options: credentials.STSAssumeRoleOptions{
		AccessKey: v.AccessKeyID, SecretKey: v.SecretAccessKey, SessionToken: v.SessionToken, Location: p.region(), DurationSeconds: seconds,
		RoleARN: role, RoleSessionName: cmp.Or(p.Get("role_session_name"), "curve-nbd"), ExternalID: p.Get("external_id"),
	}})
}

func (p Profile) ownCredentials(ctx context.Context, n Network) (credentials.Value, error) {
	v := credentials.Value{AccessKeyID: p.Get("aws_access_key_id"), SecretAccessKey: p.Get("aws_secret_access_key"), SessionToken: p.Get("aws_session_token")}
	switch command := p.all["profile "+p.Name]["credential_process"]; {
	case (v.AccessKeyID == "") != (v.SecretAccessKey == ""):
		return v, errors.New("it needs both aws_access_key_id and aws_secret_access_key")
	case v.AccessKeyID != "":
	case p.Get("sso_role_name") != "":
		return fetch(ctx, n.Transport, &credentials.FileAWSCredentials{Profile: p.Name})
	case command != "":
		return runProcess(ctx, command)
	}
	return v, nil
}

func (p Profile) webIdentity(n Network, role, tokenFile string) credentials.Provider {
	return &credentials.STSWebIdentity{STSEndpoint: p.sts(n), RoleARN: role, GetWebIDTokenExpiry: func() (*credentials.WebIdentityToken, error) {
		token, err := textfile.Read(tokenFile, maxAnswerSize)
		return &credentials.WebIdentityToken{Token: strings.TrimSpace(token)}, err
	}}
}

func (p Profile) region() string {
	return cmp.Or(os.Getenv("AWS_REGION"), p.Get("region"), "us-east-1")
}

func (p Profile) sts(n Network) string {
	amazon := "https://sts." + p.region() + ".amazonaws.com"
	if strings.HasPrefix(p.region(), "cn-") {
		amazon += ".cn"
	}
	return cmp.Or(os.Getenv("AWS_ENDPOINT_URL_STS"), p.Endpoint("sts"), n.Server, amazon)
}

// InstanceRole returns the credentials of this machine, container or pod.
func InstanceRole(ctx context.Context, n Network) (credentials.Value, error) {
	if tokenFile := os.Getenv("AWS_WEB_IDENTITY_TOKEN_FILE"); tokenFile != "" {
		return fetch(ctx, n.Transport, Profile{}.webIdentity(n, os.Getenv("AWS_ROLE_ARN"), tokenFile))
	}
	service := &credentials.IAM{}
	if os.Getenv("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") == "" && os.Getenv("AWS_CONTAINER_CREDENTIALS_FULL_URI") == "" {
		if strings.EqualFold(os.Getenv("AWS_EC2_METADATA_DISABLED"), "true") {
			return credentials.Value{}, errors.New("AWS_EC2_METADATA_DISABLED is set")
		}
		service.Endpoint = strings.TrimRight(os.Getenv("AWS_EC2_METADATA_SERVICE_ENDPOINT"), "/")
	}
	ctx, cancel := context.WithTimeout(ctx, metadataTime)
	defer cancel()
	direct := n.Transport.Clone()
	direct.Proxy, direct.DisableKeepAlives = nil, true // a proxy would answer with its own role
	return fetch(ctx, direct, service)
}

func fetch(ctx context.Context, transport http.RoundTripper, from credentials.Provider) (credentials.Value, error) {
	return from.RetrieveWithCredContext(&credentials.CredContext{Context: ctx, Client: &http.Client{Transport: boundedTransport{transport}}})
}

// boundedTransport cuts answers off at maxAnswerSize, and reports a service that is overloaded as out of reach.
type boundedTransport struct{ http.RoundTripper }

func (t boundedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	answer, err := t.RoundTripper.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	if answer.StatusCode >= http.StatusInternalServerError || answer.StatusCode == http.StatusTooManyRequests {
		answer.Body.Close()
		return nil, fmt.Errorf("status %d", answer.StatusCode)
	}
	answer.Body = struct {
		io.Reader
		io.Closer
	}{io.LimitReader(answer.Body, maxAnswerSize), answer.Body}
	return answer, nil
}
