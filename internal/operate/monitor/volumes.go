package monitor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/gateway/api"
)

const (
	maxPage = 1000
	// backupPrefix and a volume's ID are the key of a record with the time of its last backup, in RFC 3339.
	backupPrefix = "monitor/backup/"
)

// catalog has all volumes, by name.
type catalog struct {
	volumes   []backend.VolumeInfo
	snapshots map[string][]backend.VolumeInfo
	backups   map[backend.VolumeID]time.Time
	promised  sizesByPool
}

func (m *Monitor) loadCatalog(ctx context.Context) (c catalog, err error) {
	if c.volumes, err = m.Gateway.Volumes(ctx, ""); err != nil {
		return c, err
	}
	slices.SortFunc(c.volumes, func(a, b backend.VolumeInfo) int { return cmp.Compare(a.Name, b.Name) })
	c.promised = sumOfSizes(c.volumes)
	c.snapshots, c.backups = map[string][]backend.VolumeInfo{}, map[backend.VolumeID]time.Time{}
	snapshots, err := m.Gateway.Snapshots(ctx, "")
	if errors.Is(err, backend.ErrNotSupported) || err != nil && m.Store.Curve != nil { // Curve's snapshot server may be away
		return c, nil
	} else if err != nil {
		return c, err
	}
	for _, s := range snapshots {
		of, _, _ := backend.SplitSnapshot(s.Name)
		c.snapshots[of] = append(c.snapshots[of], s)
	}
	backups, err := m.Store.Meta.Records(ctx, backupPrefix)
	for _, r := range backups {
		var id uint64
		if _, err := fmt.Sscanf(r.Key, backupPrefix+"%d", &id); err == nil {
			c.backups[backend.VolumeID(id)], _ = time.Parse(time.RFC3339, string(r.Data))
		}
	}
	return c, err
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

// sortKey returns the value by which a column sorts. Equal volumes sort by name.
func (m *Monitor) sortKey(column string, c catalog, load map[string]NamedLoad) (func(*backend.VolumeInfo) float64, error) {
	type info = *backend.VolumeInfo
	keys := map[string]func(info) float64{
		"name":       func(info) float64 { return 0 },
		"size":       func(v info) float64 { return float64(v.Size) },
		"used":       func(v info) float64 { return float64(*cmp.Or(m.sizes.of(v.Name), new(int64))) },
		"iops":       func(v info) float64 { return float64(load[v.Name].ReadIOPS + load[v.Name].WriteIOPS) },
		"throughput": func(v info) float64 { return float64(load[v.Name].ReadBytes + load[v.Name].WriteBytes) },
		"p99":        func(v info) float64 { return float64(load[v.Name].P99) },
		"queue":      func(v info) float64 { return float64(load[v.Name].Queue) },
		"clients":    func(v info) float64 { return float64(load[v.Name].Clients) },
		"snapshots":  func(v info) float64 { return float64(len(c.snapshots[v.Name])) },
		"backup":     func(v info) float64 { return float64(c.backups[v.ID].Unix()) },
	}
	if keys[column] == nil {
		return nil, fmt.Errorf("%w: sort %.40q: use one of %s, with a leading - for descending order", backend.ErrInvalid, column, strings.Join(slices.Sorted(maps.Keys(keys)), ", "))
	}
	return keys[column], nil
}

func (m *Monitor) volumes(ctx context.Context, q query) (VolumePage, error) {
	c, err := m.catalog.answer(ctx, q.fresh)
	load, search := m.loads.get().value.byVolume, strings.ToLower(q.search)
	column, descending := strings.CutPrefix(cmp.Or(q.sort, "name"), "-")
	key, keyErr := m.sortKey(column, c, load)
	if err = cmp.Or(keyErr, err); err != nil {
		return VolumePage{}, err
	}
	type row struct {
		key   float64
		index int
	}
	rows, sign := make([]row, 0, len(c.volumes)), 1.0
	if descending {
		sign = -1
	}
	for i := range c.volumes {
		if v := &c.volumes[i]; (q.volume == "" || q.volume == v.Name) && (search == "" || strings.Contains(strings.ToLower(v.Name), search)) {
			rows = append(rows, row{sign * key(v), i})
		}
	}
	if slices.SortStableFunc(rows, func(a, b row) int { return cmp.Compare(a.key, b.key) }); q.sort == "-name" {
		slices.Reverse(rows)
	}
	page := VolumePage{Total: len(rows), Volumes: []Volume{}}
	rows = rows[min(q.offset, len(rows)):]
	for _, r := range rows[:min(len(rows), cmp.Or(q.limit, maxPage), maxPage)] {
		info := c.volumes[r.index]
		l := load[info.Name]
		v := Volume{Volume: api.VolumeOf(info), Load: l.Load, Clients: l.Clients, Throttled: l.Throttled, Stalled: l.Stalled, Snapshots: len(c.snapshots[info.Name])}
		if v.AllocatedBytes = m.sizes.of(info.Name); !c.backups[info.ID].IsZero() {
			v.LastBackupAt = timeText(c.backups[info.ID])
		}
		if m.Mirror != nil {
			v.Mirror = m.Mirror(info.Mirror)
		}
		page.Volumes = append(page.Volumes, v)
	}
	return page, nil
}
