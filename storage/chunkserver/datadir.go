package chunkserver

import (
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// The content of a data directory, beside the files of package keeper.
const (
	identityName = "identity" // a record
	identityCopy = "identity-copy"
	bookName     = "servers"    // a record: the address book
	metadataName = "metadata"   // a record: the newest known position of the cluster's metadata
	scrubName    = "scrubbed"   // a record: when each copyset was last scrubbed
	guardedName  = "guarded"    // a record, once the cluster has had a lock
	scaleName    = "time-scale" // a record, unless the scale has always been 1
	lockName     = "lock"
	probeName    = "probe"
	logName      = "log"
	chunksName   = "chunks"
	copysetsName = "copysets"
	// lostAndFound is what an otherwise empty file system holds.
	lostAndFound = "lost+found"

	// formatVersion of the data directory as a whole; its parts have their own.
	// A new directory has format 1. It gets placesFormat before its log and chunks use places.
	formatVersion = 1
	placesFormat  = 2
	maxUUID       = 64
)

// identity says to which chunkserver a directory belongs.
type identity struct {
	Format  int       `json:"format"`
	UUID    string    `json:"uuid"`
	Created time.Time `json:"created"`
	// Server is 0 until the MDS has given the chunkserver its id.
	Server backend.ServerID `json:"server"`
	// Cluster is the name of the cluster, "" if it has none.
	Cluster string `json:"cluster,omitempty"`
	// Key is the secret seed of the key that proves the UUID. Older directories have none.
	Key []byte `json:"key,omitempty"`
	// Pool comes with Server, and is zero for the default pool.
	Pool backend.Pool `json:"pool,omitzero"`
}

func newIdentity(cluster string) identity {
	var seed [ed25519.SeedSize]byte
	rand.Read(seed[:])
	return identity{
		Format:  formatVersion,
		UUID:    backend.UUIDOf(ed25519.NewKeyFromSeed(seed[:]).Public().(ed25519.PublicKey)),
		Key:     seed[:],
		Created: time.Now().UTC().Truncate(time.Second),
		Cluster: cluster,
	}
}

func (id identity) check(cluster string) error {
	switch {
	case id.Format > placesFormat:
		return fmt.Errorf("%w: format %d, this program knows up to %d: use the newer program", backend.ErrNotSupported, id.Format, placesFormat)
	case id.Format < 1, id.UUID == "", len(id.UUID) > maxUUID:
		return fmt.Errorf("%w: identity without format or uuid", backend.ErrInvalid)
	case id.Key != nil && len(id.Key) != ed25519.SeedSize:
		return fmt.Errorf("%w: identity with a key of %d bytes, want %d", backend.ErrInvalid, len(id.Key), ed25519.SeedSize)
	case cluster != "" && id.Cluster != "" && cluster != id.Cluster:
		return fmt.Errorf("%w: it belongs to cluster %q, not %q", backend.ErrInvalid, id.Cluster, cluster)
	}
	return nil
}

// dataDir is a data directory in use.
type dataDir struct {
	fs       disk.FS
	path     string
	identity identity
	startLog startRecord
	// settled says that the stored startRecord has the true Place of its file, so that the next start need not wait for
	// the MDS.
	settled bool
	// older says why the directory may lack what it had acknowledged. It is "" if it does not, or if
	// all replicas are marked as outdated.
	older string
}

func (d *dataDir) logDir() string      { return d.path + "/" + logName }
func (d *dataDir) chunksDir() string   { return d.path + "/" + chunksName }
func (d *dataDir) copysetsDir() string { return d.path + "/" + copysetsName }
func (d *dataDir) probeFile() string   { return d.path + "/" + probeName }
func (d *dataDir) copysetDir(id backend.CopysetID) string {
	return d.copysetsDir() + "/" + strconv.FormatUint(uint64(id), 10)
}

// openDataDir reads the identity of the directory at path. It initialises an empty directory. The
// caller must have locked it.
func openDataDir(fsys disk.FS, path, cluster string) (*dataDir, error) {
	d := &dataDir{fs: fsys, path: path}
	if err := d.open(cluster); err != nil {
		return nil, fmt.Errorf("data directory %s: %w", path, err)
	}
	return d, nil
}

func (d *dataDir) open(cluster string) error {
	if err := d.fs.MkdirAll(d.path); err != nil {
		return disk.Error("make it", err)
	}
	names, err := d.fs.ReadDir(d.path)
	if err != nil {
		return disk.Error("list it", err)
	}
	found, whole, err := d.readIdentity()
	// The copy is written first. If it is torn and alone, a power cut has ended the first start.
	if errors.Is(err, backend.ErrChecksum) && len(recordVersions(names, identityName)) == 0 && checkUnused(names) == nil {
		err = nil
	}
	if err != nil {
		return fmt.Errorf("%w: restore the identity from a backup, or start with an empty directory, which is filled from the other replicas", err)
	}
	if !found {
		return d.initialise(names, cluster)
	}
	if err := d.identity.check(cluster); err != nil {
		return err
	}
	// Without its log, a chunkserver would forget its votes, and could vote twice in a term.
	for _, part := range []string{logName, chunksName, copysetsName} {
		if !slices.Contains(names, part) {
			return fmt.Errorf("%w: %s is missing: put it back, or start with an empty directory, which is filled from the other replicas", backend.ErrInvalid, part)
		}
	}
	if !whole {
		return d.setIdentity(d.identity)
	}
	return nil
}

// readIdentity reads the identity, or its copy if the original is damaged. whole says that both are intact.
func (d *dataDir) readIdentity() (found, whole bool, err error) {
	whole = true
	for _, name := range []string{identityCopy, identityName} {
		var id identity
		ok, damage := getRecord(d.fs, d.path, name, &id)
		switch {
		case ok:
			d.identity, found = id, true
			continue
		case damage != nil && !errors.Is(damage, backend.ErrChecksum):
			return false, false, damage
		}
		whole, err = false, errors.Join(err, damage)
	}
	if found {
		err = nil
	}
	return found, whole, err
}

// initialise makes an empty directory a data directory. It writes the identity last, so that a
// start after a crash begins again.
func (d *dataDir) initialise(names []string, cluster string) error {
	if err := checkUnused(names); err != nil {
		return err
	}
	for _, part := range []string{logName, chunksName, copysetsName} {
		if err := d.fs.MkdirAll(d.path + "/" + part); err != nil {
			return disk.Error("make "+part, err)
		}
		inside, err := d.fs.ReadDir(d.path + "/" + part)
		if err != nil {
			return disk.Error("list "+part, err)
		}
		if len(inside) > 0 {
			return fmt.Errorf("%w: the identity is missing, and there is %s/%s: restore it from a backup", backend.ErrInvalid, part, inside[0])
		}
	}
	// The directory itself and its parents may be new too.
	if err := d.fs.SyncAll(d.path); err != nil {
		return disk.Error("sync it", err)
	}
	return d.setIdentity(newIdentity(cluster))
}

// checkUnused refuses the content of a directory without an identity, unless an interrupted first start may have left
// it.
func checkUnused(names []string) error {
	ours := []string{lockName, logName, chunksName, copysetsName, lostAndFound}
	for _, n := range names {
		if !slices.Contains(ours, n) && !isIdentity(n) {
			return fmt.Errorf("%w: not a chunkserver's data directory: it holds %s; give an empty or new one", backend.ErrInvalid, n)
		}
	}
	return nil
}

func isIdentity(name string) bool {
	return strings.HasPrefix(name, identityName+".") || strings.HasPrefix(name, identityCopy+".")
}

func (d *dataDir) setIdentity(id identity) error {
	err := d.storeIdentity(id)
	if err == nil {
		d.identity = id
	}
	return err
}

func (d *dataDir) storeIdentity(id identity) error {
	for _, name := range []string{identityCopy, identityName} {
		if err := putRecord(d.fs, d.path, name, id); err != nil {
			return err
		}
	}
	return nil
}
