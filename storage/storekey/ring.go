// Package storekey encrypts the secrets in records and the keys of volumes, so that a copy of the metadata does not
// reveal them.
//
// The metadata are on data disks and in backups, which leave the site. The store key is in a file elsewhere. Each
// secret is encrypted ("sealed") separately, so the rest of a record stays readable if the key is lost.
package storekey

import (
	"bytes"
	"crypto/rand"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/google/renameio/v2"
	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/textfile"
	"github.com/opencurve/curve-nbd/storage/disk"
)

const (
	// FileName is the name of the key's file in a directory of certificates.
	FileName  = "store-key.pem"
	blockType = "CURVE STORE KEY"
	// maxFile has room for maxKeys.
	maxFile = 64 << 10
	maxKeys = 500
)

// key is a key of AES-256.
type key [32]byte

// Ring has the keys in a key file, and all other keys that this process has seen. It only grows, so rings can be merged
// in any order. If the file is deleted or replaced while the process runs, the next Refresh writes the missing keys
// back. A nil Ring has no key.
type Ring struct {
	path string
	// updating serialises the updates of keys, sealer and the file.
	updating sync.Mutex
	// keys is never nil. It is replaced as a whole, and a published slice is never modified.
	keys atomic.Pointer[[]key]
	// sealer is the key that seals new secrets. It is the last key in the file, as of the last read or write. So a user
	// can append a key of which they have a copy, and it is used from then on. If the file has had no key, sealer is a
	// merged key, or nil.
	sealer atomic.Pointer[key]
}

// Load returns the ring of a key file, which need not exist. It ignores errors; call Refresh to get them.
func Load(path string) *Ring {
	r := &Ring{path: path}
	r.keys.Store(new([]key))
	_ = r.Refresh()
	return r
}

// Path returns the path of the file.
func (r *Ring) Path() string { return r.path }

// Len returns the number of keys.
func (r *Ring) Len() int { return len(r.all()) }

func (r *Ring) all() []key {
	if r == nil {
		return nil
	}
	return *r.keys.Load()
}

// IsUnreadable says whether there is a file from which no key can be read.
func (r *Ring) IsUnreadable() bool {
	_, err := os.Lstat(r.path)
	return err == nil && r.Len() == 0 && r.Refresh() != nil
}

// Export returns all keys in the form of the file.
func (r *Ring) Export() []byte { return encode(r.all()) }

// Refresh adds the file's new keys to the ring, and appends the ring's other keys to the file.
func (r *Ring) Refresh() error { return r.update(nil, false) }

// Ensure is Refresh, and makes a key if there is none.
func (r *Ring) Ensure() error { return r.update(nil, true) }

// Merge adds the keys that Export of another ring has returned, and then does a Refresh. The keys are usable even if
// the file cannot be written.
func (r *Ring) Merge(exported []byte) error {
	keys, err := decode(exported)
	if err != nil {
		return err
	}
	return r.update(keys, false)
}

func (r *Ring) update(more []key, create bool) error {
	r.updating.Lock()
	defer r.updating.Unlock()
	r.add(more)
	if len(more) > 0 { // another MDS stores this key, so it may seal even if our file is unusable
		r.sealer.CompareAndSwap(nil, &more[0])
	}
	_, stored, err := r.read()
	if err == nil && (len(stored) < r.Len() || create && len(stored) == 0) {
		stored, err = r.complete(stored)
	}
	if len(stored) > 0 {
		r.sealer.Store(&stored[len(stored)-1])
	}
	if err != nil {
		return fmt.Errorf("the store key %s: %w; mend that, or give --store-key another path", r.path, err)
	}
	return nil
}

func (r *Ring) add(more []key) {
	r.keys.Store(new(slices.Concat(r.all(), without(more, r.all()))))
}

// read returns the text of the file and its keys, which it adds to the ring.
func (r *Ring) read() (text []byte, stored []key, err error) {
	content, err := textfile.Read(r.path, maxFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil, nil
	}
	if err != nil {
		return nil, nil, err
	}
	stored, err = decode([]byte(content))
	r.add(stored)
	if info, statErr := os.Stat(r.path); statErr == nil && len(stored) > 0 && info.Mode().Perm()&0o077 != 0 {
		_ = os.Chmod(r.path, 0o600) // the file may come from a shell; this fails for a read-only Kubernetes Secret
	}
	return []byte(content), stored, err
}

// complete appends the ring's keys that the file lacks, or a new key if there is none at all. It returns the keys that
// the file has afterwards. stored are those that it had at the last read.
func (r *Ring) complete(stored []key) ([]key, error) {
	dir := filepath.Dir(r.path)
	if err := disk.MakePrivateDir(dir); err != nil {
		return stored, err
	}
	lock, err := os.Open(dir) // other stores of this machine share the file
	if err != nil {
		return stored, err
	}
	defer lock.Close()
	for err = unix.EINTR; errors.Is(err, unix.EINTR); {
		err = unix.Flock(int(lock.Fd()), unix.LOCK_EX)
	}
	if err != nil {
		return stored, err
	}
	text, stored, err := r.read()
	if err != nil {
		return stored, err
	}
	missing := without(r.all(), stored)
	if r.Len() == 0 {
		missing = make([]key, 1)
		rand.Read(missing[0][:])
	}
	if err := replace(r.path, slices.Concat(text, []byte("\n"), encode(missing)), lock); err != nil {
		return stored, err
	}
	r.add(missing)
	return append(stored, missing...), nil
}

// replace replaces a file atomically and durably. If root runs it, the file gets the owner of its directory, because
// that user's server must be able to read it.
func replace(path string, text []byte, dir *os.File) error {
	f, err := renameio.NewPendingFile(path, renameio.WithTempDir(dir.Name()), renameio.WithStaticPermissions(0o600))
	if err != nil {
		return err
	}
	defer f.Cleanup()
	var owner unix.Stat_t
	err = unix.Fstat(int(dir.Fd()), &owner)
	if err == nil && os.Geteuid() == 0 && owner.Uid != 0 {
		err = f.Chown(int(owner.Uid), int(owner.Gid))
	}
	if err == nil {
		_, err = f.Write(bytes.TrimLeft(text, "\n"))
	}
	if err == nil {
		err = f.CloseAtomicallyReplace()
	}
	if err != nil {
		return err
	}
	return dir.Sync()
}

// without returns the keys that are not in others, without duplicates.
func without(keys, others []key) (rest []key) {
	for _, k := range keys {
		if !slices.Contains(others, k) && !slices.Contains(rest, k) {
			rest = append(rest, k)
		}
	}
	return rest
}

func encode(keys []key) (text []byte) {
	for _, k := range keys {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: blockType, Bytes: k[:]})...)
	}
	return text
}

// decode returns the keys in the text of a key file, and skips damaged ones. It refuses any other kind of text, so that
// a key is never appended to a file whose path was given by mistake.
func decode(text []byte) (keys []key, _ error) {
	if len(text) > maxFile {
		return nil, fmt.Errorf("%w: more than %d bytes of store keys", backend.ErrInvalid, maxFile)
	}
	const begin = "-----BEGIN " + blockType
	if len(bytes.TrimSpace(text)) > 0 && !bytes.Contains(text, []byte(begin)) {
		return nil, fmt.Errorf("%w: it is no file of store keys, and must be moved away", backend.ErrInvalid)
	}
	text = bytes.ReplaceAll(text, []byte(begin), []byte("\n"+begin)) // a key may have been appended to an unfinished line
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == blockType && len(block.Bytes) == len(key{}) {
			keys = append(keys, key(block.Bytes))
		}
	}
	return without(keys, nil), nil
}
