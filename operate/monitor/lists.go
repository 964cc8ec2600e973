package monitor

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/operate/events"
)

// chooses reports whether the parameters volume, directory and search let a name through.
func (q query) chooses(name string) bool {
	return (q.volume == "" || q.volume == name) && strings.HasPrefix(name, q.directory) &&
		(q.search == "" || strings.Contains(strings.ToLower(name), strings.ToLower(q.search)))
}

// pageOf returns the part of a list that the parameters offset and limit ask for.
func pageOf[T any](all []T, q query) []T {
	all = all[min(q.offset, len(all)):]
	return append([]T{}, all[:min(len(all), cmp.Or(q.limit, maxPage), maxPage)]...)
}

// listOf makes a listView of all items that were derived from a cached value. It fails if the cache has never had one.
func listOf[T, V any](all []T, q query, from loaded[V]) (listView[T], error) {
	if from.at.IsZero() {
		return listView[T]{}, from.err
	}
	return listView[T]{Total: len(all), Items: pageOf(all, q), StaleSeconds: from.staleSeconds()}, nil
}

// loadRecycled lists the recycle bin, the last removal first.
func (m *Monitor) loadRecycled(ctx context.Context) ([]backend.VolumeInfo, error) {
	bin, err := m.Gateway.Recycled(ctx)
	slices.Reverse(bin)
	return bin, err
}

func (m *Monitor) recycledVolumes(ctx context.Context, q query) (listView[recycledView], error) {
	bin := m.recycled.latest(ctx, q.fresh)
	var chosen []recycledView
	for _, v := range bin.value {
		if q.chooses(v.Name) {
			chosen = append(chosen, recycledView{Volume: api.VolumeOf(v)})
		}
	}
	list, err := listOf(chosen, q, bin)
	if len(list.Items) == 0 {
		return list, err
	}
	removers := map[backend.VolumeID]string{}
	for _, e := range m.events.latest(ctx, q.fresh).value {
		if e.Action == events.VolumeRemoved {
			removers[e.VolumeID] = e.Who
		}
	}
	volumes := m.catalog.latest(ctx, q.fresh).value
	for i, v := range list.Items {
		list.Items[i].RemovedBy = removers[backend.VolumeID(v.ID)]
		list.Items[i].NameTaken = volumes.find(v.Name) != nil
	}
	return list, nil
}

// directories sums up each directory with all below it. The first is the root, whose name is "".
func (m *Monitor) directories(ctx context.Context, q query) (listView[directoryView], error) {
	c, schedules := m.catalog.latest(ctx, q.fresh), m.schedules.latest(ctx, q.fresh)
	loads, totals := m.loads.get().value, map[string]*directoryView{}
	for i := range c.value.volumes {
		v := &c.value.volumes[i]
		used, l := m.sizes.of(v, queueOfHidden), loads.byVolume[v.Name]
		for dir := v.Name; dir != ""; {
			dir = dir[:max(strings.LastIndexByte(dir, '/'), 0)]
			if totals[dir] == nil {
				totals[dir] = &directoryView{Name: dir}
			}
			d := totals[dir]
			d.Volumes++
			d.Snapshots += len(c.value.snapshots[v.Name])
			d.SizeBytes = saturatedSum(d.SizeBytes, v.Size)
			d.IOPS += l.ReadIOPS + l.WriteIOPS
			d.BytesPerSecond += l.ReadBytes + l.WriteBytes
			d.LoadUnknown = d.LoadUnknown || m.loadIsUnknown(v, loads)
			if used.measured {
				d.Measured++
				d.AllocatedBytes += used.bytes
				d.AllocatedAgeSeconds = max(d.AllocatedAgeSeconds, secondsSince(used.at))
			}
			if !schedules.at.IsZero() {
				d.Unprotected = cmp.Or(d.Unprotected, new(int))
				if !schedules.value.protects(v) {
					*d.Unprotected++
				}
			}
		}
	}
	var chosen []directoryView
	for name, d := range totals {
		if q.chooses(name) {
			chosen = append(chosen, *d)
		}
	}
	slices.SortFunc(chosen, func(a, b directoryView) int { return cmp.Compare(a.Name, b.Name) })
	return listOf(chosen, q, c)
}

func secondsSince(t time.Time) int64 { return int64(time.Since(t).Seconds()) }
