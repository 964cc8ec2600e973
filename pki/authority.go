package pki

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"fmt"
	"math/big"
	"net"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/opencurve/curve-nbd/internal/each"
)

const (
	day = 24 * time.Hour
	// serverLife is the lifetime of a server's certificate. Its Source renews it when a third is left.
	serverLife = 90 * day
	// authorityLife is the lifetime of an authority, and ClientLife that of a client's certificate. Nothing renews the
	// latter, QEMU reads it only at its start, and an expiry would take a virtual machine's disk away. Access is ended
	// by revocation instead.
	authorityLife = 20 * 365 * day
	ClientLife    = 10 * 365 * day
	// clockSlack is how far the clocks of other machines may be behind.
	clockSlack = day
	// maxHosts bounds the names and addresses in a gateway's certificate.
	maxHosts = 128
	// grantScheme is the scheme of the URI that holds the public key for grants in an authority's certificate. Each
	// authority inherits that key from its predecessor, because grants do not expire.
	grantScheme = "curve-grants"
)

// authority signs certificates.
type authority struct {
	certificate *x509.Certificate
	key         crypto.Signer
	cluster     string
	bridges     []*x509.Certificate
}

func newKey() (*ecdsa.PrivateKey, error) { return ecdsa.GenerateKey(elliptic.P256(), rand.Reader) }

// newCluster returns a random name for a new cluster.
func newCluster() string {
	var id [8]byte
	_, _ = rand.Read(id[:]) // never fails
	return clusterName(id)
}

func clusterName(id [8]byte) string { return "c" + hex.EncodeToString(id[:]) }

// grantKeyIn returns the public key for grants in an authority's certificate, or nil.
func grantKeyIn(authority *x509.Certificate) ed25519.PublicKey {
	for _, u := range authority.URIs {
		if key, _ := hex.DecodeString(u.Opaque); u.Scheme == grantScheme && len(key) == ed25519.PublicKeySize {
			return key
		}
	}
	return nil
}

// creationTime returns when an authority was created, which its name encodes.
func creationTime(authority *x509.Certificate) time.Time {
	ns, _ := strconv.ParseInt(nameIn(authority).Name, 36, 64)
	return time.Unix(0, ns)
}

// newAuthority creates an authority for a cluster. Its dates are valid even if the clock is wrong now. lockout has the
// URIs with the lists of a lockout, if there is one.
func newAuthority(cluster string, grants ed25519.PublicKey, now time.Time, lockout ...*url.URL) (*authority, error) {
	key, err := newKey()
	if err != nil {
		return nil, err
	}
	name := Name{Cluster: cluster, Role: authorityRole, Name: strconv.FormatInt(now.UnixNano(), 36)}
	template := &x509.Certificate{
		// Issuers are looked up by subject, so two authorities of a cluster need different ones.
		Subject:               pkix.Name{CommonName: "curve-nbd " + name.Cluster + " " + name.Name},
		URIs:                  append([]*url.URL{name.url(), {Scheme: grantScheme, Opaque: hex.EncodeToString(grants)}}, lockout...),
		NotBefore:             earlier(now, earliest).Add(-clockSlack),
		NotAfter:              later(now, earliest).Add(authorityLife),
		IsCA:                  true,
		BasicConstraintsValid: true,
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
	certificate, err := sign(template, template, key.Public(), key)
	return &authority{certificate: certificate, key: key, cluster: name.Cluster}, err
}

// crossSign returns the bridge to the next authority: its certificate, signed by this one.
func (a *authority) crossSign(next *authority) (*x509.Certificate, error) {
	template := *next.certificate
	template.SerialNumber, template.AuthorityKeyId = nil, nil
	template.URIs = slices.DeleteFunc(slices.Clone(template.URIs), isOfLockout) // bridges are sent in every handshake, and must stay small
	return sign(&template, a.certificate, next.key.Public(), a.key)
}

// request describes a certificate to be issued.
type request struct {
	role   Role
	name   string
	hosts  []string // names and addresses of a server
	key    crypto.PublicKey
	life   time.Duration
	serial *big.Int // nil for a random one
	first  string   // see firstSerial; "" if it is the first
	// replaces is the certificate that is renewed, nil if there is none.
	replaces *x509.Certificate
}

// firstSerial returns the serial number under which a certificate is revoked. A renewed certificate carries the serial
// number of its holder's first one, so that renewing does not escape a revocation.
func firstSerial(c *x509.Certificate) string {
	if c.Subject.SerialNumber != "" && nameIn(c) != (Name{}) {
		return c.Subject.SerialNumber
	}
	return c.SerialNumber.String()
}

// renewalOf asks for the certificate that follows old. It keeps the old hosts: gateways of one machine share
// a certificate.
func renewalOf(old *x509.Certificate, hosts []string) request {
	r := request{role: nameIn(old).Role, name: nameIn(old).Name, life: serverLife, first: firstSerial(old), replaces: old}
	hosts = slices.Concat(hosts, old.DNSNames, each.Map(old.IPAddresses, net.IP.String))
	for _, host := range hosts {
		if len(r.hosts) < maxHosts && !slices.Contains(r.hosts, host) {
			r.hosts = append(r.hosts, host)
		}
	}
	return r
}

// issueInto makes a key, and writes it into dir with its certificate.
func (a *authority) issueInto(dir string, r request, now time.Time) (*x509.Certificate, error) {
	key, err := newKey()
	if err != nil {
		return nil, err
	}
	r.key = key.Public()
	c, err := a.issue(r, now)
	if err != nil {
		return nil, err
	}
	return c, writePair(dir, r.role, a.chain(c), key)
}

// chain returns the chain that the holder of c presents, in PEM.
func (a *authority) chain(c *x509.Certificate) []byte {
	if nameIn(c).Role == Client { // QEMU takes only one
		return encodeCertificates(c)
	}
	return append(encodeCertificates(c), encodeCertificates(a.bridges...)...)
}

func (a *authority) issue(r request, now time.Time) (*x509.Certificate, error) {
	name := Name{Cluster: a.cluster, Role: r.role, Name: r.name}
	template := &x509.Certificate{
		SerialNumber: r.serial,
		Subject:      pkix.Name{CommonName: r.name, SerialNumber: r.first},
		URIs:         []*url.URL{name.url()},
		// QEMU before 10.1 wants KeyEncipherment, which elliptic curves have no use for.
		KeyUsage:              x509.KeyUsageDigitalSignature | x509.KeyUsageKeyEncipherment,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		BasicConstraintsValid: true,
	}
	template.NotBefore, template.NotAfter = a.validity(r, now)
	if r.role != Client {
		template.ExtKeyUsage = append(template.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	}
	if r.role != Gateway { // otherwise NBD clients would accept this server as a gateway
		r.hosts = nil
	}
	for _, host := range r.hosts {
		if ip := net.ParseIP(host); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, host)
		}
	}
	return sign(template, a.certificate, r.key, a.key)
}

func sign(template, parent *x509.Certificate, public crypto.PublicKey, key crypto.Signer) (*x509.Certificate, error) {
	der, err := x509.CreateCertificate(rand.Reader, template, parent, public, key)
	if err != nil {
		return nil, fmt.Errorf("sign the certificate of %s: %w", template.Subject.CommonName, err)
	}
	return x509.ParseCertificate(der)
}

// revoke returns a signed revocation list of these serial numbers, in DER.
func (a *authority) revoke(serials []string, now time.Time) ([]byte, error) {
	template := &x509.RevocationList{Number: big.NewInt(int64(len(serials))), ThisUpdate: earlier(now, earliest).Add(-clockSlack), NextUpdate: a.certificate.NotAfter}
	for _, text := range serials {
		serial, _ := new(big.Int).SetString(text, 10) // nil is refused below
		template.RevokedCertificateEntries = append(template.RevokedCertificateEntries,
			x509.RevocationListEntry{SerialNumber: serial, RevocationTime: now})
	}
	return x509.CreateRevocationList(rand.Reader, template, a.certificate, a.key)
}
