package unwrap

import (
	"crypto/sha1"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/hex"
	"hash"
	"io"
	"path"
	"regexp"
	"strings"
)

var manifestLine = regexp.MustCompile(`(SHA\d+) ?\((.+)\) ?= ?([[:xdigit:]]+)`)

// manifest checks the disk of an OVA against its .mf file, because tar has no checksums of data. The .ovf file
// precedes the disk, but the .mf file may follow it.
type manifest struct {
	isOVA bool
	text  string
	sums  map[string]hash.Hash
}

func (m *manifest) note(name string, head []byte) {
	switch strings.ToLower(path.Ext(name)) {
	case ".mf":
		m.isOVA, m.text = true, strings.ReplaceAll(string(head), "SHA2-", "SHA") // as OpenSSL 3 names them
	case ".ovf":
		m.isOVA = true
	}
}

func (m *manifest) hash(disk io.Reader) io.Reader {
	if m.isOVA {
		m.sums = map[string]hash.Hash{"SHA1": sha1.New(), "SHA256": sha256.New(), "SHA512": sha512.New()}
	}
	for algorithm, sum := range m.sums {
		if m.text == "" || strings.Contains(m.text, algorithm) {
			disk = io.TeeReader(disk, sum)
		}
	}
	return disk
}

func (m *manifest) check(disk string) error {
	for _, line := range manifestLine.FindAllStringSubmatch(m.text, -1) {
		sum, name, want := m.sums[line[1]], line[2], line[3]
		if sum != nil && path.Base(name) == path.Base(disk) && !strings.EqualFold(want, hex.EncodeToString(sum.Sum(nil))) {
			return invalid("%.100q does not have the checksum in the archive's manifest: download or copy the archive again", disk)
		}
	}
	return nil
}
