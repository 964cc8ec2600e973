package objects

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"unicode"

	"github.com/minio/minio-go/v7"

	"github.com/opencurve/curve-nbd/backend"
)

// ErrArchived is for an object that exists, but cannot be read until it is brought back from cold storage.
var ErrArchived = denied("the object is archived: restore it from its storage class, and exempt the backups from the bucket's lifecycle transitions")

var (
	errTemporary = fmt.Errorf("S3 is %w or fails", backend.ErrUnreachable)
	errAccessKey = denied("S3 refuses the credentials: it does not know the access key: check it, and the endpoint")
	errSignature = denied("S3 refuses the credentials: the signature is wrong: check the secret key, also for a space or newline, and that no proxy changes requests")
	errToken     = denied("S3 refuses the credentials: the session token has expired or is wrong: give a new one, or a --profile that renews it")
	errPolicy    = denied("S3 denies access: the policies of the user and the bucket must allow get, put, list and delete below the prefix")
	errLocked    = denied("the object is locked: wait until its retention ends, or lift its legal hold")
	errFull      = errors.New("the bucket is full: raise its quota, or make room with `backup rm` and `backup prune`")
	errRegion    = errors.New("the bucket is in another region: correct --region or --endpoint")
	errPathStyle = errors.New("S3 wants the bucket in the host name: give --addressing virtual, and an endpoint that is no IP address")
	errBodySize  = errors.New("the upload is too large for S3 or a proxy before it: allow bodies of 32 MiB or more (nginx: client_max_body_size)")
)

func denied(why string) error { return fmt.Errorf("%w: %s", backend.ErrDenied, why) }

// mayBeStale says whether new credentials may help. Servers differ in how they refuse those that have expired.
func mayBeStale(cause error) bool {
	return cause == errToken || cause == errAccessKey || cause == errSignature
}

// classify says what an error means, and what to do about it.
func classify(err error, seen *exchange) error {
	answer := minio.ToErrorResponse(err)
	if answer.StatusCode == 0 {
		return causeWithoutAnswer(err)
	}
	if cause := causeOfCode(answer.Code); cause != nil {
		return cause
	}
	says := func(words string) bool {
		return !seen.foreign && strings.Contains(strings.ToLower(answer.Message), words)
	}
	const clientClosedRequest = 499 // of nginx
	switch status := answer.StatusCode; {
	case status == http.StatusInsufficientStorage:
		return errFull
	case status < 300, status >= clientClosedRequest, status == http.StatusRequestTimeout, status == http.StatusTooManyRequests:
		return errTemporary
	case status == http.StatusRequestEntityTooLarge:
		return errBodySize
	case says("quota"), says("storage cap"):
		return errFull
	case says("object lock"), says("worm protected"):
		return errLocked
	case says("virtual host"), says("virtual-host"):
		return errPathStyle
	case says("expired"):
		return errToken
	case status < 400 && answer.Region != "":
		return errRegion
	case status < 400:
		return errors.New("the server redirects the request: give the final address as --endpoint, and check http or https, and the region")
	case status == http.StatusProxyAuthRequired:
		return denied("the proxy wants a login: check HTTP_PROXY and NO_PROXY of the gateway")
	case status == http.StatusUnauthorized || status == http.StatusForbidden:
		if seen.foreign {
			return denied("the refusal is not in the form of S3: check the endpoint, any proxy or firewall, and the credentials")
		}
		return errPolicy
	case seen.foreign:
		return errors.New("the answer is not from S3: check the endpoint with its port and http or https, and any proxy")
	}
	return errors.New("S3 refuses the request")
}

// causeOfCode returns the cause for an S3 error code, or nil if the code does not identify one.
func causeOfCode(code string) error {
	switch code {
	case minio.NoSuchKey:
		return backend.ErrNotFound
	case minio.NoSuchBucket:
		return fmt.Errorf("%w: the bucket does not exist: create it first", backend.ErrInvalid)
	case "RequestTimeout", "RequestTimeoutException", "RequestError", "InternalError", "ServiceUnavailable", "PriorRequestNotComplete",
		"Throttling", "ThrottlingException", "ThrottledException", "RequestThrottled", "RequestThrottledException", "EC2ThrottledException",
		"TooManyRequests", "TooManyRequestsException", "RequestLimitExceeded", "BandwidthLimitExceeded", "LimitExceededException",
		"ProvisionedThroughputExceededException", "TransactionInProgressException", "KMS.ThrottlingException", "IDPCommunicationError",
		"SlowDown", "SlowDownRead", "SlowDownWrite", "BadDigest", "IncompleteBody", "XAmzContentSHA256Mismatch", "OperationAborted",
		"ConditionalRequestConflict":
		return errTemporary
	case "RequestTimeTooSkewed", "RequestExpired", "RequestInTheFuture":
		return denied("the clocks of the gateway and of S3 differ too much: set the one that is wrong")
	case "QuotaExceeded", "XMinioAdminBucketQuotaExceeded", "XMinioStorageFull", "StorageFull":
		return errFull
	case "InvalidObjectState":
		return ErrArchived
	case "ObjectLocked":
		return errLocked
	case "InvalidAccessKeyId":
		return errAccessKey
	case "SignatureDoesNotMatch":
		return errSignature
	case "ExpiredToken", "ExpiredTokenException", "InvalidToken", "InvalidTokenId", "TokenRefreshRequired":
		return errToken
	case "AccountProblem", "AllAccessDisabled", "UserSuspended", "NotSignedUp":
		return denied("the account or the bucket is disabled: ask the provider")
	case "AuthorizationHeaderMalformed", "InvalidRegion", "InvalidRegionName", "PermanentRedirect", "IllegalLocationConstraintException", "IncorrectEndpoint":
		return errRegion
	case "PathStyleDomainForbidden", "SecondLevelDomainForbidden", "VirtualHostDomainRequired":
		return errPathStyle
	case "EntityTooLarge":
		return errBodySize
	}
	if strings.HasPrefix(code, "KMS.") {
		return denied("S3 cannot use the bucket's KMS key: enable the key, and allow its use")
	}
	return nil
}

func causeWithoutAnswer(err error) error {
	_, distrusted := errors.AsType[*tls.CertificateVerificationError](err)
	_, otherHost := errors.AsType[x509.HostnameError](err)
	invalid, _ := errors.AsType[x509.CertificateInvalidError](err)
	switch {
	case errors.Is(err, errAbsent):
		return backend.ErrNotFound
	case errors.Is(err, backend.ErrNotSupported): // beyond a limit
		return backend.ErrNotSupported
	case otherHost:
		return denied("the certificate of S3 is for another host: check --endpoint and --addressing")
	case invalid.Reason == x509.Expired:
		return denied("the certificate of S3 has expired, or is not valid yet: renew it, or set the gateway's clock")
	case distrusted:
		return denied("the gateway does not trust the certificate of S3: give its authority with --ca-file")
	case errors.Is(err, http.ErrSchemeMismatch):
		return fmt.Errorf("S3 is %w with TLS: check the port, or write the endpoint with http://", backend.ErrUnreachable)
	}
	return errTemporary
}

// detailOf is what the server has said.
func detailOf(err error) string {
	if request, ok := errors.AsType[*url.Error](err); ok {
		return request.Err.Error() // a long URL would displace the cause
	}
	answer := minio.ToErrorResponse(err)
	switch {
	case answer.Code == "":
		return err.Error()
	case answer.Region != "":
		return fmt.Sprintf("%s, region %s: %v", answer.Code, answer.Region, err)
	}
	return answer.Code + ": " + err.Error()
}

// oneLine makes foreign text short and printable.
func oneLine(text string) string {
	words := strings.FieldsFunc(strings.ToValidUTF8(text, " "), func(r rune) bool { return r == ' ' || !unicode.IsGraphic(r) })
	return fmt.Sprintf("%.300s", strings.Join(words, " "))
}
