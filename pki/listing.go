package pki

import (
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"
)

// timeGrain exceeds the timestamp resolution of any file system. Two changes within it may leave the same modification
// time.
const timeGrain = 3 * time.Second

// listing is all that a directory has issued, in PEM.
type listing struct {
	text []byte
	sum  string
}

func readListing(dir string) (l listing, err error) {
	names, err := listedNames(dir)
	for _, name := range names {
		text, err := readFile(listPath(dir, name))
		if err != nil {
			return l, err
		}
		l.text = append(l.text, text...)
	}
	l.sum = sumOf(l.text)
	return l, err
}

// listingCache saves an idle MDS from reading thousands of files whenever another one asks. The files are replaced by
// renaming, so every change shows in the modification time of their directory.
type listingCache struct {
	mu   sync.Mutex // guards all below
	last listing
	// modified is the directory's modification time for which last is valid, or zero.
	modified time.Time
}

func (c *listingCache) get(dir string) (listing, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	info, err := os.Stat(filepath.Join(dir, clientsDir))
	if err != nil || time.Since(info.ModTime()).Abs() < timeGrain {
		return readListing(dir)
	}
	if !info.ModTime().Equal(c.modified) {
		l, err := readListing(dir)
		if err != nil {
			return l, err
		}
		c.last, c.modified = l, info.ModTime()
	}
	return c.last, nil
}

// unlisted returns those certificates of another MDS's listing that the directory lacks. It parses no others.
func unlisted(dir string, theirs []byte) (found []*x509.Certificate, err error) {
	own, err := readListing(dir)
	if err != nil {
		return nil, err
	}
	known := map[string]bool{}
	for block, rest := pem.Decode(own.text); block != nil; block, rest = pem.Decode(rest) {
		known[string(block.Bytes)] = true
	}
	for block, rest := pem.Decode(theirs); block != nil; block, rest = pem.Decode(rest) {
		if known[string(block.Bytes)] {
			continue
		}
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return found, fmt.Errorf("the certificates that another MDS lists: %w", err)
		}
		found = append(found, c)
	}
	return found, nil
}
