package cluster

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/schedule"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// maxMaintenance bounds how long a chunkserver may be away without its replicas being rebuilt.
const maxMaintenance = 7 * 24 * time.Hour

// order changes and stores the operators' orders. If change returns an error, they stay as they are.
func (c *Cluster) order(ctx context.Context, change func(*store.Orders) error) error {
	if err := c.usable(ctx); err != nil {
		return err
	}
	unlock, err := c.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	next := *c.stored.Load()
	next.orders.Maintained = maps.Clone(next.orders.Maintained)
	if err := change(&next.orders); err != nil {
		return err
	}
	over := c.now().Add(-c.opts.OfflineAfter).UnixNano() // until then it still counts: see info
	maps.DeleteFunc(next.orders.Maintained, func(_ backend.ServerID, until int64) bool {
		return until < over || time.Unix(0, until).Sub(c.now()) > maxMaintenance+time.Hour
	})
	err = c.db.Update(context.WithoutCancel(ctx), func(tx store.Txn) error { return store.PutOrders(tx, next.orders) })
	if err == nil {
		c.stored.Store(&next)
	}
	return err
}

// Maintain announces that a chunkserver will be away for the time d. Its leaderships move to others, and its replicas
// are not rebuilt during that time. 0 ends the maintenance. Maintain returns ErrNotFound for an unknown server, and
// ErrBusy if a copyset would have no majority without it.
func (c *Cluster) Maintain(ctx context.Context, id backend.ServerID, d time.Duration) error {
	if d < 0 || d > maxMaintenance {
		return fmt.Errorf("%w: maintenance for %v: at most %v", backend.ErrInvalid, d, maxMaintenance)
	}
	return c.order(ctx, func(o *store.Orders) error {
		if _, ok := c.stored.Load().find(id); !ok {
			return fmt.Errorf("maintain: %w: no %s", backend.ErrNotFound, id)
		}
		if d == 0 {
			delete(o.Maintained, id)
			return nil
		}
		if err := c.canSpare(id); err != nil {
			return err
		}
		if o.Maintained == nil {
			o.Maintained = map[backend.ServerID]int64{}
		}
		o.Maintained[id] = c.now().Add(d).UnixNano()
		c.log.Info("chunkserver is in maintenance", "chunkserver", uint32(id), "for", d)
		return nil
	})
}

// canSpare returns an error if a copyset would have no majority without a chunkserver.
func (c *Cluster) canSpare(id backend.ServerID) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	v, now := c.view(), c.now()
	for _, record := range c.stored.Load().copysets {
		reported := c.reported[record.ID]
		voters := reported.voters(record.Peers, c.heardAt(now))
		if !slices.Contains(record.Peers, id) && !slices.Contains(voters, id) || len(record.Peers) == 1 {
			continue
		}
		left := 0
		for _, peer := range voters {
			r := reported[peer]
			if s := v.server(peer); s.Filled() >= backend.NoChanges {
				continue // it takes no changes
			}
			if peer != id && r != nil && r.status.State != backend.ReplicaDamaged && c.heard(peer, now) && !c.maintained(peer, now) {
				left++
			}
		}
		if 2*left <= len(voters) {
			return fmt.Errorf("maintain %s: %w: without it, %s would stand still: only %d of its other replicas are well and stay; wait until `curve-nbd cluster status` shows it as healthy",
				id, backend.ErrBusy, record.ID, left)
		}
	}
	return nil
}

// maintained reports whether a server is in maintenance.
func (c *Cluster) maintained(id backend.ServerID, now time.Time) bool {
	return c.maintainedUntil(id, now).After(now)
}

// maintainedUntil returns when the last maintenance of a server ends or has ended, and zero if it had none. An end
// beyond maxMaintenance comes from a wrong clock, and is ignored. It could otherwise keep a dead server's replicas from
// being rebuilt for years.
func (c *Cluster) maintainedUntil(id backend.ServerID, now time.Time) time.Time {
	ns, ordered := c.stored.Load().orders.Maintained[id]
	if until := time.Unix(0, ns); ordered && until.Sub(now) <= maxMaintenance+time.Hour {
		return until
	}
	return time.Time{}
}

// Speed sets how much disk bandwidth the copying of replicas may take, and returns the setting. "" only reads it.
func (c *Cluster) Speed(ctx context.Context, speed backend.Speed) (backend.Speed, error) {
	switch speed {
	case "":
		if err := c.usable(ctx); err != nil {
			return "", err
		}
		return c.stored.Load().speed(), nil
	case backend.SpeedQuiet, backend.SpeedNormal, backend.SpeedFast:
	default:
		return "", fmt.Errorf("%w: speed %.40q: use %s, %s or %s", backend.ErrInvalid, speed, backend.SpeedQuiet, backend.SpeedNormal, backend.SpeedFast)
	}
	err := c.order(ctx, func(o *store.Orders) error {
		o.Speed = speed
		return nil
	})
	return speed, err
}

func (t *topology) speed() backend.Speed {
	return cmp.Or(t.orders.Speed, backend.SpeedNormal)
}

// RepairLost returns the chunkservers whose replicas are not rebuilt because too many fell silent at once. With
// confirmed, they are declared lost, and their repair begins.
func (c *Cluster) RepairLost(ctx context.Context, confirmed bool) (waiting []backend.ServerID, err error) {
	if err := c.usable(ctx); err != nil {
		return nil, err
	}
	c.mu.Lock()
	waiting = schedule.Waiting(c.scheduleView(c.view()), c.policy())
	c.mu.Unlock()
	if !confirmed || len(waiting) == 0 {
		return waiting, nil
	}
	return waiting, c.order(ctx, func(o *store.Orders) error {
		o.LostAt = c.now().UnixNano()
		c.log.Warn("chunkservers that fell silent at once are given up", "chunkservers", len(waiting))
		return nil
	})
}
