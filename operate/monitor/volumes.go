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
	"github.com/opencurve/curve-nbd/gateway/api"
)

const maxPage = 1000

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

// find returns nil if no volume has the name.
func (c catalog) find(name string) *backend.VolumeInfo {
	i, found := slices.BinarySearchFunc(c.volumes, name, func(v backend.VolumeInfo, name string) int { return cmp.Compare(v.Name, name) })
	if !found {
		return nil
	}
	return &c.volumes[i]
}

// sortKey returns the value by which a column sorts. Equal volumes sort by name.
func (m *Monitor) sortKey(column string, c catalog, loads loads) (func(*backend.VolumeInfo) float64, error) {
	type info = *backend.VolumeInfo
	load := loads.byVolume
	keys := map[string]func(info) float64{
		"name":       func(info) float64 { return 0 },
		"size":       func(v info) float64 { return float64(v.Size) },
		"used":       func(v info) float64 { return float64(m.sizes.of(v, queueOfHidden).bytes) },
		"iops":       func(v info) float64 { return float64(load[v.Name].ReadIOPS + load[v.Name].WriteIOPS) },
		"throughput": func(v info) float64 { return float64(load[v.Name].ReadBytes + load[v.Name].WriteBytes) },
		"p99":        func(v info) float64 { return float64(load[v.Name].P99) },
		"queue":      func(v info) float64 { return float64(load[v.Name].Queue) },
		"clients":    func(v info) float64 { return float64(loads.clients[v.Name]) },
		"snapshots":  func(v info) float64 { return float64(len(c.snapshots[v.Name])) },
		"backup":     func(v info) float64 { return float64(c.backups[v.ID].Unix()) },
	}
	if keys[column] == nil {
		return nil, fmt.Errorf("%w: sort %.40q: use one of %s, with a leading - for descending order", backend.ErrInvalid, column, strings.Join(slices.Sorted(maps.Keys(keys)), ", "))
	}
	return keys[column], nil
}

func (m *Monitor) volumes(ctx context.Context, q query) (volumePage, error) {
	c, err := m.catalog.answer(ctx, q.fresh)
	if err != nil {
		return volumePage{}, err
	}
	loads, schedules := m.loads.get().value, m.schedules.latest(ctx, q.fresh)
	column, descending := strings.CutPrefix(cmp.Or(q.sort, "name"), "-")
	key, err := m.sortKey(column, c, loads)
	if q.unprotected && schedules.at.IsZero() {
		err = cmp.Or(err, schedules.err)
	}
	if err != nil {
		return volumePage{}, err
	}
	type row struct {
		key  float64
		info *backend.VolumeInfo
	}
	rows, sign := make([]row, 0, len(c.volumes)), 1.0
	if descending {
		sign = -1
	}
	for i := range c.volumes {
		if v := &c.volumes[i]; q.chooses(v.Name) && !(q.unprotected && schedules.value.protects(v)) {
			rows = append(rows, row{sign * key(v), v})
		}
	}
	slices.SortStableFunc(rows, func(a, b row) int { return cmp.Compare(a.key, b.key) })
	if q.sort == "-name" {
		slices.Reverse(rows)
	}
	page := volumePage{Total: len(rows), Volumes: []volumeView{}}
	for _, r := range pageOf(rows, q) {
		info, l := r.info, loads.byVolume[r.info.Name]
		v := volumeView{Volume: api.VolumeOf(*info), Load: l.Load, Clients: loads.clients[info.Name], Throttled: l.Throttled, Stalled: l.Stalled, Snapshots: len(c.snapshots[info.Name])}
		v.Mirror, v.LoadUnknown = m.mirrorOf(info), m.loadIsUnknown(info, loads)
		if used := m.sizes.of(info, queueOfShown); used.measured {
			v.AllocatedBytes, v.AllocatedAgeSeconds = &used.bytes, new(secondsSince(used.at))
		}
		if last := c.backups[info.ID]; !last.IsZero() {
			v.LastBackupAt = timeText(last)
		}
		if !schedules.at.IsZero() {
			v.Schedules = append([]api.Schedule{}, schedules.value[info.ID]...)
		}
		page.Volumes = append(page.Volumes, v)
	}
	return page, nil
}
