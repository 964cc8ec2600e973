package cluster

import (
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// behindAfter is how long a replica may lag behind the others before that is reported. Catching up after a restart
	// takes less.
	behindAfter = 15 * time.Second
	// stallReportTTL is how long a gateway's report of a stall counts. The gateway repeats it every second.
	stallReportTTL = 3 * time.Second
)

// lagTarget is the index that the furthest replica had applied at some time. A replica lags while it has not reached its aim.
type lagTarget struct {
	applied uint64
	at      time.Time
}

// setLagTarget keeps the aim of the previous report until it is reached. furthest is what any replica has
// applied. If no replica is as far as the aim any more, the copyset was recovered from an older one.
func (r *replica) setLagTarget(before *replica, furthest uint64, now time.Time) {
	if before != nil && r.status.Applied < before.lagTarget.applied && before.lagTarget.applied <= furthest {
		r.lagTarget = before.lagTarget
		return
	}
	r.lagTarget = lagTarget{furthest, now}
}

// growth is the size of a replica when it began to grow, from which readyIn estimates its rate.
type growth struct {
	bytes int64
	at    time.Time
}

// setGrowth keeps when the replica began to grow. before is its previous report, nil for none.
func (r *replica) setGrowth(before *replica, now time.Time) {
	if before != nil && before.status.Bytes <= r.status.Bytes {
		r.growth = before.growth
		return
	}
	r.growth = growth{r.status.Bytes, now}
}

// readyIn estimates how long a replica needs to reach the given size. It returns 0 if that is not known.
func (r *replica) readyIn(bytes int64, now time.Time) time.Duration {
	grown, took := r.status.Bytes-r.growth.bytes, now.Sub(r.growth.at)
	if grown <= 0 || took <= 0 || bytes <= r.status.Bytes {
		return 0
	}
	return time.Duration(float64(took) * float64(bytes-r.status.Bytes) / float64(grown))
}

// furthest returns the last entry that any replica has applied.
func (rs replicas) furthest() (applied uint64) {
	for _, r := range rs {
		applied = max(applied, r.status.Applied)
	}
	return applied
}

// stall is a gateway's report that a copyset or a chunkserver does not answer it.
type stall struct {
	gateway string
	refusal string
	since   time.Time
	at      time.Time // when it was last reported
}

// noteStall keeps, of several gateways, the one that has waited longest.
func noteStall[ID comparable](noted map[ID]stall, id ID, s stall) {
	if old, ok := noted[id]; !ok || s.at.Sub(old.at) >= stallReportTTL/2 || !old.since.Before(s.since) {
		noted[id] = s
	}
}

// Stalled records the copysets and chunkservers that do not answer a gateway.
func (c *Cluster) Stalled(gateway string, stalls []backend.Stall) {
	if c == nil || len(stalls) == 0 {
		return
	}
	known, now := c.stored.Load(), c.now()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range stalls {
		word := stall{gateway: gateway, refusal: s.Refusal, since: s.Since, at: now}
		if _, ok := known.copyset(s.Copyset); ok {
			noteStall(c.stalls, s.Copyset, word)
		}
		if _, ok := known.find(s.Server); ok {
			noteStall(c.unreached, s.Server, word)
		}
	}
}

// describeProgress fills info with the stalled gateway, the running copies and the lagging replicas of a copyset. Call
// it with mu held.
func (c *Cluster) describeProgress(info *backend.CopysetInfo, reported replicas, now time.Time) {
	if s, ok := c.stalls[info.ID]; ok && now.Sub(s.at) < stallReportTTL {
		info.StalledGateway, info.StalledSince, info.StalledRefusal = s.gateway, s.since, s.refusal
	}
	for _, p := range info.Peers {
		r := reported[p]
		if leader := reported[info.Leader]; leader != nil && !slices.Contains(leader.status.Voters, p) {
			c.describeCopy(info, p, r, leader.status.Bytes, now)
		}
		if r == nil || info.Leader == 0 || !c.heard(p, now) || r.status.Applied >= r.lagTarget.applied || now.Sub(r.lagTarget.at) < behindAfter {
			continue
		}
		status := info.Replicas[p]
		status.BehindSince = r.lagTarget.at
		info.Replicas[p] = status
	}
}

// describeCopy fills info with the reason and the progress of a copy of the given size. r is nil before the new
// replica's first report. Call it with mu held.
func (c *Cluster) describeCopy(info *backend.CopysetInfo, to backend.ServerID, r *replica, bytes int64, now time.Time) {
	if step := c.moves[info.ID]; step.In == to {
		info.MoveReason = step.Need.String()
	}
	if r != nil {
		info.ReadyIn = max(info.ReadyIn, r.readyIn(bytes, now))
		bytes -= r.status.Bytes
	}
	info.LeftBytes += max(bytes, 0)
}
