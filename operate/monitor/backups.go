package monitor

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

const (
	// backupPrefix and a volume's ID are the key of a record with the time of its last backup, in RFC 3339.
	backupPrefix = "monitor/backup/"
	// A list of backups is used for at most listingLife, and maxListings of them are kept.
	listingLife = time.Minute
	maxListings = 256
)

// listings has the lists of backups that viewers have asked for. Each is of one volume in one target, because a list of
// all would read every manifest.
type listings struct {
	list   func(ctx context.Context, target, volume string) ([]api.Backup, error)
	caches *lru.Cache[listingKey, *cache[[]api.Backup]]
	// turns has a channel for each api.BackupTarget, which is full while that target is being listed. So a hung target
	// has only one call in flight, however many volumes are viewed, and does not delay other targets.
	turns sync.Map
}

type listingKey struct {
	target api.BackupTarget
	volume string
}

func (m *Monitor) loadBackupTargets(ctx context.Context) ([]api.BackupTarget, error) {
	return askBackups[[]api.BackupTarget](ctx, m.own(), func(ctx context.Context, c controlpb.BackupsClient) (*controlpb.Document, error) {
		return c.ListBackupTargets(ctx, &controlpb.ListBackupTargetsRequest{})
	})
}

func (m *Monitor) listBackups(ctx context.Context, target, volume string) ([]api.Backup, error) {
	return askBackups[[]api.Backup](ctx, m.own(), func(ctx context.Context, c controlpb.BackupsClient) (*controlpb.Document, error) {
		return c.ListBackups(ctx, &controlpb.ListBackupsRequest{Place: &controlpb.BackupPlace{Name: target}, Volume: volume})
	})
}

func (m *Monitor) listing(key listingKey) *cache[[]api.Backup] {
	made := newCache(m, listingLife, func(ctx context.Context) ([]api.Backup, error) {
		shared, _ := m.listings.turns.LoadOrStore(key.target, make(chan struct{}, 1))
		turn := shared.(chan struct{})
		select {
		case turn <- struct{}{}:
			defer func() { <-turn }()
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: %s has not answered an earlier request", backend.ErrUnreachable, key.target.URL)
		}
		list, err := m.listings.list(ctx, key.target.Name, key.volume)
		slices.Reverse(list)
		return list, err
	})
	if known, found, _ := m.listings.caches.PeekOrAdd(key, made); found {
		return known
	}
	return made
}

// backups lists the backups of a volume in each target, the newest first. It waits only briefly for a target.
func (m *Monitor) backups(ctx context.Context, q query) ([]targetBackups, error) {
	targets, err := m.backupTargets.answer(ctx, q.fresh)
	all, invalid := m.backupsIn(ctx, targets, q)
	return all, cmp.Or(invalid, err)
}

func (m *Monitor) backupsIn(ctx context.Context, targets []api.BackupTarget, q query) ([]targetBackups, error) {
	if q.volume == "" {
		return nil, fmt.Errorf("%w: give the parameter volume", backend.ErrInvalid)
	}
	all := make([]targetBackups, len(targets))
	var asking sync.WaitGroup
	for i, target := range targets {
		asking.Go(func() {
			l := m.listing(listingKey{target, q.volume}).latest(ctx, q.fresh)
			all[i] = targetBackups{Target: target.Name, Total: len(l.value), Items: pageOf(l.value, q)}
			if !l.at.IsZero() {
				all[i].ListedAt = timeText(l.at)
			}
			if l.err != nil && l.err != errLoading {
				all[i].Error = l.err.Error()
			}
		})
	}
	asking.Wait()
	return all, nil
}

func backupKey(id backend.VolumeID) string { return fmt.Sprint(backupPrefix, uint64(id)) }

// NoteBackup records a finished backup, unless its volume has a newer one.
func (m *Monitor) NoteBackup(ctx context.Context, b api.Backup) error {
	v, err := m.Gateway.Volume(ctx, b.Volume)
	if err == nil {
		_, err = records.Update(ctx, m.Store.Meta, backupKey(v.ID), func(old backend.Record) ([]byte, error) {
			return []byte(max(string(old.Data), b.TakenAt)), nil
		})
	}
	return err
}

// forgetBackups deletes the records of volumes that were purged.
func (m *Monitor) forgetBackups(ctx context.Context) error {
	stored, err := m.Store.Meta.Records(ctx, backupPrefix)
	if len(stored) == 0 {
		return err
	}
	live, err := m.Gateway.Volumes(ctx, "")
	recycled, binErr := m.Gateway.Recycled(ctx)
	needed := map[string]bool{}
	for _, v := range append(live, recycled...) {
		needed[backupKey(v.ID)] = true
	}
	for err = cmp.Or(err, binErr); err == nil && len(stored) > 0; stored = stored[1:] {
		if !needed[stored[0].Key] {
			err = m.Store.Meta.DeleteRecord(ctx, stored[0].Key, stored[0].Version)
		}
	}
	return err
}
