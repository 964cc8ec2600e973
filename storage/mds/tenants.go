package mds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// Two gateways must not both take the last of a tenant's quota. So each transaction that adds to a tenant counts what
// the tenant has. No sums are stored, so none can be wrong after a restore of the metadata.

// getTenant returns the zero value if there is no such tenant, or if it was removed.
func getTenant(tx store.Txn, name string) (backend.Tenant, error) {
	if name == "" {
		return backend.Tenant{}, nil
	}
	r, err := store.GetRecord(tx, backend.TenantRecords+name)
	if err != nil || r.Version == 0 {
		return backend.Tenant{}, err
	}
	t, err := backend.DecodeTenant(r)
	if t.Removed {
		return backend.Tenant{}, err
	}
	return t, err
}

// joinTenant prepares a volume for a clean name, before it is linked. v.Name is its last name, or "" for a new volume. It
// checks the quota of the name's tenant, and gives v the tenant's limits where it has none.
func joinTenant(tx store.Txn, v *store.Volume, name string) error {
	from, fromErr := getTenant(tx, backend.TopDirectory(v.Name))
	to, toErr := getTenant(tx, cmp.Or(backend.TopDirectory(name), name))
	switch err := cmp.Or(fromErr, toErr); {
	case err != nil:
		return err
	case to.Name == name:
		return fmt.Errorf("%w: a tenant has this name: choose another name", backend.ErrExists)
	case from.Name != "" && from.Name != to.Name: // The tenant's clients and clones would keep their access.
		return fmt.Errorf("%w: it belongs to the tenant %s, and stays below %[2]s/: make a volume elsewhere with `volume clone --full`", backend.ErrInvalid, from.Name)
	case to.Name == "":
		return nil
	}
	v.QoS = inheritQoS(v.QoS, backend.QoS{}, to.QoS)
	if _, _, free := walk(tx, name); from.Name != "" || free == nil { // A name that is taken has its own error, whatever the quota.
		return nil
	}
	snapshots, err := countSnapshots(tx, v.ID)
	return cmp.Or(err, checkQuota(tx, name, backend.Amounts{Bytes: v.Size, Volumes: 1, Snapshots: snapshots}))
}

// inheritQoS gives a volume each limit of its tenant that it lacks, or that it has from the tenant's former QoS.
func inheritQoS(own, former, tenants backend.QoS) backend.QoS {
	if own.IOPS == 0 || own.IOPS == former.IOPS {
		own.IOPS = tenants.IOPS
	}
	if own.BPS == 0 || own.BPS == former.BPS {
		own.BPS = tenants.BPS
	}
	return own
}

// checkQuota returns ErrNoSpace if the tenant of a volume's name has no room for more. Call it before storing the change.
func checkQuota(tx store.Txn, volume string, added backend.Amounts) error {
	t, err := getTenant(tx, backend.TopDirectory(volume))
	if err != nil || t.Quota == (backend.Amounts{}) || added == (backend.Amounts{}) {
		return err
	}
	has, err := amountsOf(tx, t.Name, added.Snapshots > 0)
	exceeds := func(has, added, limit int64) bool { return limit > 0 && added > 0 && added > limit-has }
	const cure = "or have the quota raised with `tenant set`"
	const purge = "purge volumes with `volume rm --purge`, which needs `volume recover` first for those in the recycle bin; flatten the clones of purged ones; " + cure
	switch {
	case err != nil:
		return err
	case exceeds(has.Bytes, added.Bytes, t.Quota.Bytes):
		return backend.OverQuota("the quota of %s is %s, of which its volumes and its recycle bin take %s, and this needs %s: %s",
			t.Name, plain.Size(t.Quota.Bytes), plain.Size(has.Bytes), plain.Size(added.Bytes), purge)
	case exceeds(has.Volumes, added.Volumes, t.Quota.Volumes):
		return backend.OverQuota("the quota of %s is %d volumes, and it has %d with its recycle bin: %s", t.Name, t.Quota.Volumes, has.Volumes, purge)
	case exceeds(has.Snapshots, added.Snapshots, t.Quota.Snapshots):
		return backend.OverQuota("the quota of %s is %d snapshots, and with those in its recycle bin it would have %d: remove some with `volume snapshot rm`, %s",
			t.Name, t.Quota.Snapshots, has.Snapshots+added.Snapshots, cure)
	}
	return nil
}

// amountsOf counts what a tenant has, with its recycle bin. So a recovery adds nothing, and is never refused.
func amountsOf(tx store.Txn, tenant string, withSnapshots bool) (has backend.Amounts, err error) {
	volumes, volumesErr := volumesOfTenant(tx, tenant)
	bin, binErr := store.Recycled(tx)
	volumes, err = append(volumes, bin...), cmp.Or(volumesErr, binErr)
	for _, v := range volumes {
		if err != nil || backend.TopDirectory(v.Name) != tenant {
			continue
		}
		has.Volumes++
		has.Bytes += min(v.Size, math.MaxInt64-has.Bytes)
		if withSnapshots {
			var n int64
			n, err = countSnapshots(tx, v.ID)
			has.Snapshots += n
		}
	}
	return has, err
}

// volumesOfTenant returns the active volumes below a top directory, which need not exist.
func volumesOfTenant(tx store.Txn, tenant string) ([]*store.Volume, error) {
	_, e, err := walk(tx, tenant)
	switch {
	case errors.Is(err, backend.ErrNotFound):
		return nil, nil
	case err != nil:
		return nil, err
	case e.Kind != store.DirectoryEntry:
		return nil, fmt.Errorf("%w: a volume has this name: rename it, or choose another name", backend.ErrExists)
	}
	return volumesUnder(tx, e.ID)
}

// countSnapshots counts the snapshots of a volume that users see, and those that are being made for them.
func countSnapshots(tx store.Txn, volume backend.VolumeID) (n int64, err error) {
	all, err := store.SnapshotsOf(tx, volume)
	for _, s := range all {
		if !s.Removed && !s.Hidden {
			n++
		}
	}
	return n, err
}

// changeTenant checks the new record of a tenant, before it is stored. It passes the new QoS on to the volumes.
func changeTenant(tx store.Txn, r backend.Record) error {
	t, err := backend.DecodeTenant(r)
	if err != nil || t.Removed {
		return err
	}
	before, _ := getTenant(tx, t.Name) // A damaged record can be replaced.
	volumes, err := volumesOfTenant(tx, t.Name)
	for _, v := range volumes {
		if qos := inheritQoS(v.QoS, before.QoS, t.QoS); err == nil && qos != v.QoS {
			v.QoS = qos
			err = store.PutVolume(tx, v)
		}
	}
	return cmp.Or(err, store.ClaimForTenants(tx))
}

// checkGroupUpgraded refuses the first use of a feature that an MDS of 0.5.0 would ignore, unless there is no such MDS.
func (m *MDS) checkGroupUpgraded(ctx context.Context, feature string) error {
	raised, err := store.Read(ctx, m.db, store.HasSealedSecrets)
	if err == nil && !raised && m.shareKeys != nil {
		if err := m.shareKeys(ctx); err != nil {
			return fmt.Errorf("%w: the first %s needs every MDS to be up, and to run 0.6.0: %v", backend.ErrNotSupported, feature, err)
		}
	}
	return err
}
