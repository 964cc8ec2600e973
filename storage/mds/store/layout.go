package store

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// Versions of the layout. A program refuses a layout that it does not know, so the layout is raised when older programs
// would do harm:
//
//	layout           raised by                   older programs would
//	layoutCluster    the first chunkserver       allocate chunks without looking at the copysets
//	layoutGroup      founding the raft group     change the file without the group
//	layoutSnapshots  a snapshot on one machine   overwrite what snapshots show
//	layoutPools      the first named pool        mix the disks of several pools
//	layoutMoves      the first move              show holes in the snapshots of a moved volume
//	layoutSealed     the first sealed secret     serve sealed secrets as they are
//	                 or the first lock           leave the chunks of locked snapshots unguarded
//	                 or the first tenant         ignore quotas
//
// layoutSnapshots is for one machine only. On a cluster, each layout includes the earlier ones.
const (
	layoutMachine   = 1
	layoutCluster   = 2
	layoutGroup     = 3
	layoutSnapshots = 4
	layoutPools     = 5
	layoutMoves     = 6
	layoutSealed    = 7
)

// Claim initializes an empty store. For any other, it checks that this program knows the layout, and that the store has
// the given id, unless that is "". ofCluster says whether the store belongs to a cluster.
func Claim(tx Txn, storeID string) (ofCluster bool, err error) {
	layout, err := tx.Get([]byte(keyFormat))
	if err != nil {
		return false, err
	}
	if layout == nil {
		if err := tx.Put([]byte(keyFormat), []byte{layoutMachine}); err != nil {
			return false, err
		}
		if err := tx.Put([]byte(keyStoreID), []byte(storeID)); err != nil {
			return false, err
		}
		return false, nameCluster(tx)
	}
	if len(layout) != 1 || layout[0] < layoutMachine || layout[0] > layoutSealed {
		return false, fmt.Errorf("%w: metadata layout % x: this program knows %d to %d: use the program that wrote it", backend.ErrNotSupported, layout, layoutMachine, layoutSealed)
	}
	found, err := tx.Get([]byte(keyStoreID))
	if err != nil {
		return false, err
	}
	if storeID != "" && !bytes.Equal(found, []byte(storeID)) {
		return false, fmt.Errorf("%w: metadata of store %q, expected %q: put the right metadata file back", backend.ErrInvalid, found, storeID)
	}
	if layout[0] == layoutGroup {
		err = ensureHistory(tx) // an older program wrote none
	}
	return isOfCluster(layout[0]), errors.Join(err, nameCluster(tx))
}

func isOfCluster(layout byte) bool {
	return layout == layoutCluster || layout == layoutGroup || layout >= layoutPools
}

// ClaimForCluster records that the store belongs to a cluster of chunkservers. It returns ErrInvalid if one machine has
// allocated chunks in it.
func ClaimForCluster(tx Txn) error {
	layout, err := tx.Get([]byte(keyFormat))
	if err != nil || len(layout) == 1 && isOfCluster(layout[0]) {
		return err
	}
	if err := requireNoChunks(tx); err != nil {
		return err
	}
	return tx.Put([]byte(keyFormat), []byte{layoutCluster})
}

func requireNoChunks(tx Txn) error {
	chunks, err := ChunkIDs.Last(tx)
	layout, layoutErr := tx.Get([]byte(keyFormat))
	if err = errors.Join(err, layoutErr); err == nil && (chunks != 0 || bytes.Equal(layout, []byte{layoutSnapshots})) {
		err = fmt.Errorf("%w: the metadata is of one machine that holds chunks: a cluster needs metadata of its own", backend.ErrInvalid)
	}
	return err
}

// claimForGroup prepares the store to be the first state of a raft group.
func claimForGroup(tx Txn) error {
	ofCluster, err := Claim(tx, "")
	if err == nil && !ofCluster {
		err = requireNoChunks(tx)
	}
	if err != nil {
		return err
	}
	pooled, err := hasHadPools(tx)
	if err == nil && !pooled {
		err = tx.Put([]byte(keyFormat), []byte{layoutGroup})
	}
	if err != nil {
		return err
	}
	return ensureHistory(tx)
}

// nameCluster gives the cluster a random id if it has none. Stores of older programs get
// theirs here, too.
func nameCluster(tx Txn) error {
	id, err := findClusterID(tx)
	if err != nil || id != "" {
		return err
	}
	return tx.Put([]byte(keyClusterID), []byte(rand.Text()))
}

// findClusterID returns "" if there is no id yet. An id that the store's owner chose is
// the cluster's, too.
func findClusterID(tx Txn) (string, error) {
	for _, key := range []string{keyStoreID, keyClusterID} {
		id, err := tx.Get([]byte(key))
		if err != nil || len(id) > 0 {
			return string(id), err
		}
	}
	return "", nil
}

// ClusterID returns the id of the cluster.
func ClusterID(tx Txn) (string, error) {
	id, err := findClusterID(tx)
	if err == nil && !backend.ValidClusterID(id) {
		err = fmt.Errorf("%w: id of the cluster of %d bytes", errDamaged, len(id))
	}
	return id, err
}

// hasLayout reports whether the store's layout version is at least the given one.
func hasLayout(tx Txn, least byte) (bool, error) {
	layout, err := tx.Get([]byte(keyFormat))
	return len(layout) == 1 && layout[0] >= least, err
}

func raiseLayout(tx Txn, least byte) error {
	if has, err := hasLayout(tx, least); err != nil || has {
		return err
	}
	return tx.Put([]byte(keyFormat), []byte{least})
}

// ClaimForTenants keeps an MDS of 0.5.0, which knows no quotas, from leading a group.
func ClaimForTenants(tx Txn) error { return claimForSecrets(tx) }
