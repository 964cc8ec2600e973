package chunkserver

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/copyset"
)

const (
	// repairRate, in bytes a second, is the least rate for rebuilding lost replicas, whatever clients do. Until they
	// are rebuilt, the next fault may lose data.
	repairRate = 20 << 20
	// firstRepairRate is the rate at which a rebuild begins.
	firstRepairRate = 100 << 20
	// minRebalanceRate is the first and the least rate of copies that only rebalance the cluster.
	minRebalanceRate = 1 << 20
	// startFactor is how much faster copies become in each of their first seconds.
	startFactor = 1.5
	// paceBurst is the largest piece that is copied at once. A client's request may wait for one.
	paceBurst = exportBlocks * copyset.BlockBytes
	// paceEvery is the time between two adjustments of the rates.
	paceEvery = time.Second
	// enoughSamples is the number of latencies from which a 99th percentile is meaningful.
	enoughSamples = 100
	// slowerBy is the factor by which copies may raise the clients' 99th percentile.
	slowerBy = 1.3
	// noticeable is the 99th percentile below which copies never count as slowing clients down.
	noticeable = 2 * time.Millisecond
	// rebuildLatencyTarget is how long one request in a hundred may take while lost replicas are rebuilt.
	rebuildLatencyTarget = 50 * time.Millisecond
)

// pace decides how fast replicas are copied from and to this server.
//
// A copy at full speed hurts clients, and a slow one prolongs the time with too few replicas. So pace watches the
// clients' 99th percentile latency. The rate grows while that stays near its value without copies, and is halved
// otherwise (governor). The rebuild of lost replicas is more urgent, and may raise it up to rebuildLatencyTarget
// (nextRepairRate). The sender and the receiver each have their own pace, and the slower one decides. `cluster speed`
// can hold the rates down, or lift the limits.
type pace struct {
	clients latencies
	// repair limits the rebuild of lost replicas, and rebalancing all other copies.
	repair, rebalancing *rate.Limiter
	// rebalanceOnly has the copysets whose copies only rebalance, because they have all their replicas elsewhere.
	rebalanceOnly atomic.Pointer[map[backend.CopysetID]bool]
	// speed is the setting of `cluster speed`, from the MDS.
	speed atomic.Pointer[backend.Speed]
	// copied counts the bytes since the last adjustment.
	copied atomic.Int64
	// governor is used only by run.
	governor governor
}

func (p *pace) init() {
	p.repair, p.rebalancing = rate.NewLimiter(repairRate, paceBurst), rate.NewLimiter(minRebalanceRate, paceBurst)
	p.governor.rate = minRebalanceRate
}

// instruct takes the speed, and which copies only rebalance, from the MDS's instructions.
func (p *pace) instruct(in *backend.Instructions) {
	unneeded := map[backend.CopysetID]bool{}
	for i := range in.Replicas {
		if in.Replicas[i].Patient {
			unneeded[in.Replicas[i].Copyset] = true
		}
	}
	p.rebalanceOnly.Store(&unneeded)
	p.speed.Store(&in.Speed)
}

func (p *pace) chosenSpeed() backend.Speed {
	if s := p.speed.Load(); s != nil {
		return *s
	}
	return backend.SpeedNormal
}

// wait returns when so many bytes of a copyset may be copied.
func (p *pace) wait(ctx context.Context, id backend.CopysetID, bytes int) error {
	p.copied.Add(int64(bytes))
	if p.chosenSpeed() == backend.SpeedFast {
		return ctx.Err()
	}
	if unneeded := p.rebalanceOnly.Load(); unneeded != nil && (*unneeded)[id] {
		return p.rebalancing.WaitN(ctx, bytes)
	}
	return p.repair.WaitN(ctx, bytes)
}

// copyPace is the pace of one copyset, for copyset.Options.Throttle.
type copyPace struct {
	*pace
	id backend.CopysetID
}

// WaitN implements copyset.Throttle.
func (p copyPace) WaitN(ctx context.Context, bytes int) error { return p.wait(ctx, p.id, bytes) }

// run adjusts the rates regularly.
func (p *pace) run(ctx context.Context) {
	for waits.Sleep(ctx, waits.UntilBeat(paceEvery)) {
		seen := p.clients.take()
		copied := p.copied.Swap(0)
		r, urgent := p.governor.adjust(&seen, copied), nextRepairRate(float64(p.repair.Limit()), &seen, copied)
		if p.chosenSpeed() == backend.SpeedQuiet {
			r, urgent = min(r, repairRate/4), repairRate
		}
		p.repair.SetLimit(rate.Limit(max(r, urgent)))
		p.rebalancing.SetLimit(rate.Limit(max(r, minRebalanceRate)))
	}
}

// nextRepairRate returns the rate for lost replicas, after a second in which so many bytes were copied. Redundancy is
// worth a delay that clients notice, so the rate doubles while their 99th percentile stays within rebuildLatencyTarget.
func nextRepairRate(was float64, seen *histogram, copied int64) float64 {
	switch {
	case seen.p99() > rebuildLatencyTarget:
		was = min(was, float64(copied)) / 2
	case copied == 0: // The next copyset may follow in a moment.
		was = max(0.9*was, firstRepairRate)
	default:
		was = max(0.9*was, 2*min(was, float64(copied)))
	}
	return max(was, repairRate)
}

// governor finds the rate that clients do not notice. It has no clock: look is called once a second.
type governor struct {
	rate float64
	// quiet are the latencies of about a minute without copies, recent those since the last decision.
	quiet, recent histogram
	// idle counts the seconds without copies.
	idle int
	// noticed says that the present copies have slowed clients down. Until then, the rate grows quickly.
	noticed bool
}

// adjust returns how many bytes a second may be copied from now on. seen and copied are the latencies and the copied
// bytes of the last second.
func (g *governor) adjust(seen *histogram, copied int64) float64 {
	if copied == 0 {
		g.idle++
		if g.idle > 10 {
			g.rate, g.recent, g.noticed = minRebalanceRate, histogram{}, false
		}
		if g.idle > 2 { // the last copies no longer affect the latencies
			g.quiet.add(seen, 59.0/60)
		}
		return g.rate
	}
	g.idle = 0
	g.recent.add(seen, 1)
	switch {
	case seen.count() == 0: // there are no clients to slow down
		g.rate = max(2*g.rate, repairRate)
	case g.recent.count() < enoughSamples:
		if !g.noticed { // a light load must not hold the rate at its minimum
			g.rate = max(g.rate, min(startFactor*g.rate, repairRate))
		}
		return g.rate
	case g.isNoticed():
		g.rate, g.noticed = g.rate/2, true
	case !g.noticed && g.rate < repairRate:
		g.rate *= startFactor
	default:
		g.rate *= 1.1
	}
	g.recent = histogram{}
	// Cap the rate at twice what was really copied. A rate far above the speed of the disks would need many halvings to
	// have an effect.
	g.rate = max(min(g.rate, max(2*float64(copied), repairRate)), minRebalanceRate)
	return g.rate
}

// isNoticed says whether clients wait much longer than without copies. Where that is not known, copies stay slow.
func (g *governor) isNoticed() bool {
	now := g.recent.p99()
	if g.quiet.count() < enoughSamples {
		return g.rate > repairRate
	}
	return now > noticeable && float64(now) > slowerBy*float64(g.quiet.p99())
}
