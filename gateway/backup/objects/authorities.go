package objects

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/internal/text/textfile"
)

const (
	maxCAFileSize = 4 << 20
	// maxAuthoritiesSize leaves room in the records of targets and tasks.
	maxAuthoritiesSize = 32 << 10
)

// readAuthorities returns the certificates of a file as PEM, and never a private key. Of a large bundle, it keeps
// those that the system lacks.
func readAuthorities(path string) (string, error) {
	text, err := textfile.Read(path, maxCAFileSize)
	if err != nil {
		return "", fmt.Errorf("the CA file must be readable and in PEM format: %w", err)
	}
	var all []*x509.Certificate
	for block, rest := pem.Decode([]byte(text)); block != nil; block, rest = pem.Decode(rest) {
		if c, err := x509.ParseCertificate(block.Bytes); err == nil {
			all = append(all, c)
		}
	}
	if len(all) == 0 {
		return "", fmt.Errorf("the CA file %q has no certificate: it needs a block that starts with -----BEGIN CERTIFICATE-----", path)
	}
	text = encodeCertificates(all)
	if len(text) > maxAuthoritiesSize {
		text = encodeCertificates(slices.DeleteFunc(all, func(c *x509.Certificate) bool {
			_, err := c.Verify(x509.VerifyOptions{KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}})
			return err == nil || time.Now().After(c.NotAfter)
		}))
	}
	if len(text) > maxAuthoritiesSize {
		return "", fmt.Errorf("the CA file %q has more than %d bytes of certificates that the system lacks: give --ca-file with only the authority of S3", path, maxAuthoritiesSize)
	}
	return text, nil
}

func encodeCertificates(all []*x509.Certificate) string {
	var text strings.Builder
	for _, c := range all {
		text.Write(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw}))
	}
	return text.String()
}

// trusting returns a pool with the system's authorities and the given ones, which are in PEM.
func trusting(authorities string) *x509.CertPool {
	pool, err := x509.SystemCertPool()
	if err != nil {
		pool = x509.NewCertPool()
	}
	pool.AppendCertsFromPEM([]byte(authorities))
	return pool
}
