package monitor

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/topology"
)

const (
	usageKey    = "monitor/usage"
	usageFormat = 1
	// usageEvery is how often a gateway looks whether this hour has its sample.
	usageEvery = 10 * time.Minute
	// These are in seconds.
	hour = 3600
	day  = 24 * hour
	week = 7 * day
	// maxDays is the longest forecast that is shown.
	maxDays = 3650
)

// DiskCapacity describes the file system of a data directory, with all other files on it. It is zero after an error.
func DiskCapacity(dir string) topology.Capacity {
	var fs unix.Statfs_t
	if unix.Statfs(dir, &fs) != nil {
		return topology.Capacity{}
	}
	bytes := func(blocks uint64) int64 { return int64(blocks) * int64(fs.Bsize) }
	used := bytes(fs.Blocks - fs.Bfree)
	return topology.Capacity{RawBytes: bytes(fs.Blocks), UsableBytes: used + bytes(fs.Bavail), UsedBytes: used, Replicas: 1}
}

func (m *Monitor) capacity(cluster topology.Status) topology.Capacity {
	if m.Store.Local != nil {
		return DiskCapacity(m.Store.Dir)
	}
	return cluster.Capacity()
}

// askCluster returns the zero value for a store that is no cluster.
func (m *Monitor) askCluster(ctx context.Context, fresh bool) (topology.Status, error) {
	if m.Store.Cluster == nil {
		return topology.Status{}, nil
	}
	return m.cluster.answer(ctx, fresh)
}

func (m *Monitor) df(ctx context.Context, fresh bool) (Space, error) {
	cluster, err := m.askCluster(ctx, fresh)
	if err != nil {
		return Space{}, err
	}
	c, err := m.catalog.answer(ctx, fresh)
	s := m.space(cluster, c.promised, m.usage.get().value)
	if err == nil {
		s.Tenants, err = m.tenants.answer(ctx, fresh)
	}
	return s, err
}

// histories has the samples of the whole store and of each pool, by the key of their record.
type histories map[string][]Usage

func poolUsageKey(pool string) string { return usageKey + "/" + pool }

func (m *Monitor) space(cluster topology.Status, promised sizesByPool, past histories) Space {
	s := Space{Fill: forecast(m.capacity(cluster), promised.total(), past[usageKey], time.Now())}
	for _, p := range cluster.Pools {
		s.Pools = append(s.Pools, PoolSpace{p.Name, forecast(p.Capacity, promised[backend.PoolKey(p.Name)], past[poolUsageKey(p.Name)], time.Now())})
	}
	return s
}

// forecast fits a line to the last week by least squares. It needs a sample that is an hour old.
func forecast(c topology.Capacity, promised int64, history []Usage, now time.Time) Fill {
	s := Fill{Capacity: c, PromisedBytes: promised, History: lastWeek(history, now)}
	if c.UsableBytes == 0 || len(s.History) == 0 || now.Unix()-s.History[0].At < hour {
		return s
	}
	n := float64(len(s.History) + 1) // the present is the origin
	var x, y, xx, xy float64
	for _, u := range s.History {
		days, bytes := float64(u.At-now.Unix())/day, float64(u.UsedBytes-c.UsedBytes)
		x, y, xx, xy = x+days, y+bytes, xx+days*days, xy+days*bytes
	}
	growth := (n*xy - x*y) / (n*xx - x*x)
	if days := float64(max(c.UsableBytes-c.UsedBytes, 0)) / growth; growth > 0 && days <= maxDays {
		s.DaysLeft, s.FullOn = new(math.Round(10*days)/10), now.Add(time.Duration(days*day)*time.Second).UTC().Format(time.DateOnly)
	}
	return s
}

func lastWeek(history []Usage, now time.Time) []Usage {
	return slices.DeleteFunc(append([]Usage{}, history...), func(u Usage) bool { return u.At < now.Unix()-week || u.At > now.Unix()+hour })
}

// usageRecord is the stored history.
type usageRecord struct {
	Format int     `json:"format"`
	Hours  []Usage `json:"hours"`
}

func decodeUsage(r backend.Record) ([]Usage, error) {
	var u usageRecord
	if r.Version != 0 && (len(r.Data) > backend.MaxRecordData || json.Unmarshal(r.Data, &u) != nil || u.Format != usageFormat) {
		return nil, fmt.Errorf("%w: record %s is damaged, or of a newer version", backend.ErrNotSupported, r.Key)
	}
	return u.Hours, nil
}

func (m *Monitor) loadUsage(ctx context.Context) (histories, error) {
	stored, err := m.Store.Meta.Records(ctx, usageKey)
	all := histories{}
	for i := 0; i < len(stored) && err == nil; i++ {
		all[stored[i].Key], err = decodeUsage(stored[i])
	}
	return all, err
}

// recordUsage stores a sample of the used space for each hour. The gateway that stores it also measures the tenants,
// and deletes the backup times of purged volumes. A failure is retried at the next tick.
func (m *Monitor) recordUsage(ctx context.Context) {
	for range waits.Ticks(ctx, usageEvery) {
		cluster, err := m.askCluster(ctx, true)
		sample := func(key string, c topology.Capacity) bool {
			return err == nil && c.UsableBytes > 0 && addUsage(ctx, m.Store.Meta, key, c.UsedBytes, time.Now())
		}
		for _, p := range cluster.Pools {
			sample(poolUsageKey(p.Name), p.Capacity)
		}
		if sample(usageKey, m.capacity(cluster)) {
			_ = m.forgetBackups(ctx)
			_ = m.measureTenants(ctx) // The views show the time of the last measurement.
		}
	}
}

func addUsage(ctx context.Context, store backend.RecordStore, key string, used int64, now time.Time) (added bool) {
	added, _ = records.Edit(ctx, store, key, backend.ErrBusy, func(old backend.Record) ([]byte, error) {
		hours, err := decodeUsage(old)
		if err != nil || slices.ContainsFunc(hours, func(u Usage) bool { return u.At/hour == now.Unix()/hour }) {
			return old.Data, err
		}
		hours = hours[max(0, len(hours)-week/hour):] // by their number, so that a wrong clock erases no history
		return json.Marshal(usageRecord{usageFormat, append(hours, Usage{now.Unix(), used})})
	})
	return added
}
