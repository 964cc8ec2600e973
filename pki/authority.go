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
	// serverLife is that of a server's certificate, which its Source renews when a third is left.
	serverLife = 90 * day
	// authorityLife is that of an authority, and ClientLife of what it gives to clients: nobody
	// renews those by himself, and a virtual machine must not lose its disk on some day. Who is to
	// come no more is revoked.
	authorityLife = 20 * 365 * day
	ClientLife    = 10 * 365 * day
	// clockSlack is how far others' clocks may be behind.
	clockSlack = day
	// maxHosts bounds the names and addresses in a gateway's certificate.
	maxHosts = 128
	// grantScheme is that of the URI in an authority's certificate which has the public key for grants.
	// Each authority takes it over from the one before, as grants do not expire.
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

// newCluster returns the name of a new one.
func newCluster() string {
	var id [8]byte
	_, _ = rand.Read(id[:]) // never fails
	return clusterName(id)
}

func clusterName(id [8]byte) string { return "c" + hex.EncodeToString(id[:]) }

// grantKeyIn returns nil if the authority names none.
func grantKeyIn(authority *x509.Certificate) ed25519.PublicKey {
	for _, u := range authority.URIs {
		if key, _ := hex.DecodeString(u.Opaque); u.Scheme == grantScheme && len(key) == ed25519.PublicKeySize {
			return key
		}
	}
	return nil
}

// birthOf returns when an authority was made. That is its name.
func birthOf(authority *x509.Certificate) time.Time {
	ns, _ := strconv.ParseInt(nameIn(authority).Name, 36, 64)
	return time.Unix(0, ns)
}

// newAuthority makes one for a cluster. Its dates hold even if the clock is wrong now. lockout has the lists of a lockout.
func newAuthority(cluster string, grants ed25519.PublicKey, now time.Time, lockout ...*url.URL) (*authority, error) {
	key, err := newKey()
	if err != nil {
		return nil, err
	}
	name := Name{Cluster: cluster, Role: authorityRole, Name: strconv.FormatInt(now.UnixNano(), 36)}
	template := &x509.Certificate{
		// Two authorities of a cluster need different names, by which others find them.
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

// vouch returns the bridge to the authority that follows this one.
func (a *authority) vouch(next *authority) (*x509.Certificate, error) {
	template := *next.certificate
	template.SerialNumber, template.AuthorityKeyId = nil, nil
	template.URIs = slices.DeleteFunc(slices.Clone(template.URIs), isOfLockout) // every handshake has the bridges
	return sign(&template, a.certificate, next.key.Public(), a.key)
}

// request is what a certificate is to say.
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

// firstSerial is the serial number under which a certificate is revoked. One that was renewed names that of
// its owner's first, so that nobody escapes by renewing.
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

// chain is what the owner of c shows, in PEM.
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
	if r.role != Gateway { // or NBD clients would take it for one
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

// revoke returns a list of these serial numbers.
func (a *authority) revoke(serials []string, now time.Time) ([]byte, error) {
	template := &x509.RevocationList{Number: big.NewInt(int64(len(serials))), ThisUpdate: earlier(now, earliest).Add(-clockSlack), NextUpdate: a.certificate.NotAfter}
	for _, text := range serials {
		serial, _ := new(big.Int).SetString(text, 10) // nil is refused below
		template.RevokedCertificateEntries = append(template.RevokedCertificateEntries,
			x509.RevocationListEntry{SerialNumber: serial, RevocationTime: now})
	}
	return x509.CreateRevocationList(rand.Reader, template, a.certificate, a.key)
}
