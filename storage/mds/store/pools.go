package store

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

const poolVersion = 1

func poolKey(name string) []byte { return append([]byte{keyPool}, name...) }

// CheckPool reports, as ErrInvalid, what is wrong with the definition of a pool.
func CheckPool(p backend.Pool) error {
	switch {
	case p.Name == backend.DefaultPool:
		return fmt.Errorf("%w: every cluster has the pool %q: choose another name", backend.ErrInvalid, p.Name)
	case p.Replicas < 1 || p.Replicas > MaxReplicas:
		return fmt.Errorf("%w: %d replicas: use 1 to %d", backend.ErrInvalid, p.Replicas, MaxReplicas)
	case !slices.Contains([]backend.FailureDomain{backend.DomainDisk, backend.DomainMachine, backend.DomainZone}, p.Domain):
		return fmt.Errorf("%w: failure domain %.40q: use disk, machine or zone", backend.ErrInvalid, p.Domain)
	}
	return backend.CheckPoolName(p.Name)
}

// PutPool stores a pool, and raises the layout so that releases without pools refuse the metadata.
func PutPool(tx Txn, p backend.Pool) error {
	if err := ClaimForCluster(tx); err != nil {
		return err
	}
	if err := raiseLayout(tx, layoutPools); err != nil {
		return err
	}
	return putJSON(tx, poolKey(p.Name), poolVersion, p)
}

// DeletePool deletes a pool.
func DeletePool(tx Txn, name string) error {
	return errors.Join(tx.Delete(poolKey(name)), PutReplicaGoal(tx, name, 0))
}

// hasHadPools reports whether a pool was ever stored.
func hasHadPools(tx Txn) (bool, error) {
	return hasLayout(tx, layoutPools)
}

// Pools returns the pools by name, without the default pool.
func Pools(tx Txn) ([]backend.Pool, error) { return scanAll(tx, []byte{keyPool}, decodePool) }

func decodePool(b []byte) (p backend.Pool, err error) {
	if err := decodeJSON(b, poolVersion, maxTopologyRecord, "pool", &p); err != nil {
		return p, err
	}
	if err := CheckPool(p); err != nil {
		return p, fmt.Errorf("%w: pool record: %v", errDamaged, err)
	}
	return p, nil
}

// CountVolumesByPool counts the volumes of each pool, with those in the recycle bin. One that moves counts in both pools.
func CountVolumesByPool(tx Txn) (map[string]int, error) {
	counts := map[string]int{}
	return counts, tx.Scan([]byte{keyVolume}, nil, func(_, value []byte) (bool, error) {
		v, err := decodeVolume(value)
		if err != nil {
			return false, err
		}
		counts[v.Pool]++
		if from := backend.PoolKey(v.MovingFrom); v.MovingFrom != "" && from != v.Pool {
			counts[from]++
		}
		return true, nil
	})
}

// ReplicaGoals returns the new replica count of each pool whose count is changing.
func ReplicaGoals(tx Txn) (map[string]int, error) {
	goals, err := getJSON[map[string]int](tx, keyReplicas, poolVersion, "replica counts")
	for _, n := range goals {
		if n < 1 || n > MaxReplicas {
			return nil, fmt.Errorf("%w: a replica count of %d", errDamaged, n)
		}
	}
	return goals, err
}

// PutReplicaGoal stores the new replica count of a pool, or deletes it for 0.
func PutReplicaGoal(tx Txn, pool string, n int) error {
	old, err := ReplicaGoals(tx)
	if err != nil {
		return err
	}
	goals := map[string]int{}
	maps.Copy(goals, old)
	goals[pool] = n
	if n == 0 {
		delete(goals, pool)
	}
	return putJSON(tx, []byte(keyReplicas), poolVersion, goals)
}
