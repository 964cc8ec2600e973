package curvebs

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/textfile"
)

// Bounds of the files that are read. Curve's own client.conf has 7 KiB.
const maxConfSize, maxPasswordSize = 1 << 20, 4 << 10

// mdsKey is the setting of client.conf that has the addresses.
const mdsKey = "mds.listen.addr"

// ReadConf returns the addresses of the MDS in a client.conf of Curve's client. Its other settings tune that
// client, and do not apply.
func ReadConf(path string) (mds []string, err error) {
	text, _, err := readText(path, maxConfSize)
	if err != nil {
		return nil, err
	}
	mds = parseConf(text)
	if len(mds) == 0 {
		return nil, fmt.Errorf("%w: %s names no MDS: a client.conf of CurveBS has a line %s=HOST:PORT,HOST:PORT", backend.ErrInvalid, path, mdsKey)
	}
	if err := (Options{MDS: mds, User: "any"}).check(); err != nil {
		return nil, fmt.Errorf("%s in %s: %w", mdsKey, path, err)
	}
	return mds, nil
}

// SnapshotServersNear returns the snapshot servers in Curve's settings, or nil. A client.conf usually names none, so it
// also reads the tools.conf in the same directory, provided that both files have an MDS in common. An error says why a
// tools.conf was not used.
func SnapshotServersNear(clientConf string) ([]string, error) {
	const key = "snapshotCloneAddr"
	client, _, _ := readText(clientConf, maxConfSize)
	if named := addressesIn(client, key); len(named) > 0 {
		return named, nil
	}
	path := filepath.Join(filepath.Dir(clientConf), "tools.conf")
	tools, _, err := readText(path, maxConfSize)
	named := addressesIn(tools, key)
	isOurs := func(address string) bool { return slices.Contains(parseConf(client), address) }
	err = cmp.Or(err, checkAddresses(named, "snapshot server", 5555))
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil, nil
	case err != nil:
		return nil, fmt.Errorf("%s is not used: %w", path, err)
	case len(named) > 0 && !slices.ContainsFunc(addressesIn(tools, "mdsAddr"), isOurs):
		return nil, fmt.Errorf("%s is not used: its mdsAddr has no address of %s", path, clientConf)
	}
	return named, nil
}

func parseConf(text string) (mds []string) { return addressesIn(text, mdsKey) }

// addressesIn reads lines of KEY=VALUE # COMMENT. As in Curve's programs, the last line for a key counts.
func addressesIn(text, wanted string) (addresses []string) {
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "#")
		if key, value, _ := strings.Cut(line, "="); strings.TrimSpace(key) == wanted {
			addresses = strings.FieldsFunc(value, func(r rune) bool { return strings.ContainsRune(", \t\r\n\"'", r) })
		}
	}
	return addresses
}

// ReadPassword returns the password in a file, which has one line and which only its owner may read.
func ReadPassword(path string) (string, error) {
	text, mode, err := readText(path, maxPasswordSize)
	password := strings.TrimRight(text, "\r\n")
	switch {
	case err != nil:
		return "", err
	case mode.Perm()&0o077 != 0:
		return "", fmt.Errorf("%w: other users may read or change the password file %s (mode %04o): run chmod 600 on it", backend.ErrInvalid, path, mode.Perm())
	case password == "" || strings.ContainsAny(password, "\r\n"):
		return "", fmt.Errorf("%w: %s must have the password, on one line, and nothing else", backend.ErrInvalid, path)
	}
	return password, nil
}

// readText returns the text and the mode of a file.
func readText(path string, limit int) (string, os.FileMode, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", 0, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return "", 0, err
	}
	text, err := textfile.ReadFrom(f, path, limit)
	return text, info.Mode(), err
}
