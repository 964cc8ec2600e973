package pki

import (
	"crypto"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/google/renameio/v2"
	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/textfile"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// Files of a directory.
const (
	authorityFile    = "ca-cert.pem"
	authorityKeyFile = "ca-key.pem"
	revokedFile      = "ca-crl.pem"
	bridgeFile       = "ca-bridge.pem"
	serverFile       = "server-cert.pem"
	serverKeyFile    = "server-key.pem"
	clientFile       = "client-cert.pem"
	clientKeyFile    = "client-key.pem"
	othersFile       = "other-mds.txt"
	clientsDir       = "clients"
)

// maxFile bounds the size of these files, so that a wrong file is not read in full.
const maxFile = 4 << 20

// DefaultDir is this user's directory. It outlives data directories: clients keep their certificates.
func DefaultDir() string {
	if os.Getuid() == 0 {
		return "/etc/curve/tls"
	}
	dir, err := os.UserConfigDir()
	if err != nil { // without a home
		dir, _ = os.Getwd()
	}
	return filepath.Join(dir, "curve-nbd", "tls")
}

// certificateFiles returns the file names of a role's certificate and key.
func certificateFiles(role Role) (certificate, key string) {
	switch role {
	case Client:
		return clientFile, clientKeyFile
	case Gateway: // NBD tools know only these names
		return serverFile, serverKeyFile
	case Viewer: // a viewer runs the same commands as an admin
		role = Admin
	}
	return string(role) + "-cert.pem", string(role) + "-key.pem"
}

func modeOf(name string) fs.FileMode {
	if strings.HasSuffix(name, "-key.pem") {
		return 0o600
	}
	return 0o644
}

// locked makes the directory if it is missing, and runs do while no other process changes its files.
func locked(dir string, do func() error) error {
	if err := disk.MakePrivateDir(dir); err != nil {
		return disk.Error("make a directory for certificates", err)
	}
	d, err := os.Open(dir)
	if err != nil {
		return disk.Error("open the directory for certificates", err)
	}
	defer d.Close()
	for err = unix.EINTR; err == unix.EINTR; {
		err = unix.Flock(int(d.Fd()), unix.LOCK_EX)
	}
	if err != nil {
		return disk.Error("lock "+dir, err)
	}
	return do()
}

// writeFile replaces a file durably, so that readers see the old or the new one.
func writeFile(path string, text []byte) error {
	dir := filepath.Dir(path)
	err := replaceFile(path, text)
	if err == nil {
		err = disk.OS().SyncDir(dir)
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	return nil
}

// replaceFile replaces a file atomically. Run by root, it keeps the file's owner, so that a server of another user can
// still read its key after sudo.
func replaceFile(path string, text []byte) error {
	f, err := renameio.NewPendingFile(path, renameio.WithTempDir(filepath.Dir(path)), renameio.WithStaticPermissions(modeOf(path)))
	if err != nil {
		return err
	}
	defer f.Cleanup()
	if err := inheritOwner(f.Chown, path, filepath.Dir(path)); err != nil {
		return err
	}
	if _, err := f.Write(text); err != nil {
		return err
	}
	return f.CloseAtomicallyReplace()
}

// inheritOwner gives a file that root has created to the owner of the first of these paths that root does not own. For other
// users it does nothing.
func inheritOwner(chown func(uid, gid int) error, paths ...string) error {
	for _, path := range paths {
		var old unix.Stat_t
		if os.Geteuid() == 0 && unix.Lstat(path, &old) == nil && old.Uid != 0 {
			return chown(int(old.Uid), int(old.Gid))
		}
	}
	return nil
}

// readFile returns nil if there is no such file.
func readFile(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		if to, err := os.Readlink(path); err == nil { // the missing file may have had revocations
			return nil, fmt.Errorf("%w: %s is a link to %s, which is missing: put that back, or remove the link", backend.ErrInvalid, path, to)
		}
		return nil, nil
	}
	if err == nil && (!info.Mode().IsRegular() || info.Size() > maxFile) {
		return nil, fmt.Errorf("%w: %s is no file of certificates", backend.ErrInvalid, path)
	}
	if err != nil {
		return nil, disk.Error("look for "+path, err)
	}
	text, err := os.ReadFile(path)
	if decoded := textfile.Decode(text); utf8.ValidString(decoded) { // DER is not valid UTF-8, and stays unchanged
		text = []byte(decoded)
	}
	return text, disk.Error("read "+path, err)
}

func encodeCertificates(all ...*x509.Certificate) (text []byte) {
	for _, c := range all {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
	}
	return text
}

func encodeRevoked(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der})
}

// encodeKeys skips those that are nil.
func encodeKeys(keys ...crypto.Signer) (text []byte, err error) {
	for _, key := range keys {
		if key == nil {
			continue
		}
		der, err := x509.MarshalPKCS8PrivateKey(key)
		if err != nil {
			return nil, err
		}
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})...)
	}
	return text, nil
}

// parseKeys reads the private keys of a file, also in the older forms that other tools write.
func parseKeys(text []byte) (keys []crypto.Signer) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
		if err != nil {
			key, err = x509.ParsePKCS1PrivateKey(block.Bytes)
		}
		if err != nil {
			key, err = x509.ParseECPrivateKey(block.Bytes)
		}
		if signer, ok := key.(crypto.Signer); ok && err == nil {
			keys = append(keys, signer)
		}
	}
	return keys
}

// keyOf returns the private key of a public one, or nil.
func keyOf(keys []crypto.Signer, public crypto.PublicKey) crypto.Signer {
	for _, key := range keys {
		if key.Public().(interface{ Equal(crypto.PublicKey) bool }).Equal(public) {
			return key
		}
	}
	return nil
}

// parseCertificates reads all certificates of a file. Texts between them are allowed.
func parseCertificates(text []byte) (all []*x509.Certificate, err error) {
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			continue
		}
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", backend.ErrInvalid, err)
		}
		all = append(all, c)
	}
	if len(all) == 0 {
		return nil, fmt.Errorf("%w: no certificate in it: it must be PEM; convert DER with `openssl x509 -inform der`", backend.ErrInvalid)
	}
	return all, nil
}

// readPair reads the certificate and the keys of a role. It returns ErrNoCertificate if either file is missing.
func readPair(dir string, role Role) (chain, keys []byte, err error) {
	read := func(name string) (text []byte) {
		if err == nil {
			if text, err = readFile(filepath.Join(dir, name)); text == nil && err == nil {
				err = fmt.Errorf("%w: %s has no %s", ErrNoCertificate, dir, name)
			}
		}
		return text
	}
	certificate, key := certificateFiles(role)
	chain = read(certificate)
	keys = read(key)
	return chain, keys, err
}

// writePair writes the certificate and the key of a role. Two files cannot be replaced atomically, and a server with a
// mismatched pair could not ask for another. So the key file holds both keys until the new certificate is written.
func writePair(dir string, role Role, chain []byte, key crypto.Signer) error {
	text, err := encodeKeys(key)
	if err != nil {
		return err
	}
	certificateName, keyName := certificateFiles(role)
	keyPath := filepath.Join(dir, keyName)
	old, err := readFile(keyPath)
	if err == nil {
		err = writeFile(keyPath, slices.Concat(text, old))
	}
	if err == nil {
		err = writeFile(filepath.Join(dir, certificateName), chain)
	}
	if err != nil || old == nil {
		return err
	}
	return writeFile(keyPath, text)
}
