package cluster

import (
	"context"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// A rival is an MDS of this cluster that leads another raft group. That happens when metadata are restored twice, or
// while the old MDS is only partitioned. The two know nothing of each other, but both know the chunkservers. So an MDS
// that misses half of the chunkservers asks them which MDS they follow, and the one with fewer followers ends.
const (
	// watchEvery is how often an MDS that misses half of its chunkservers asks them.
	watchEvery = 500 * time.Millisecond
	// rivalFor is how long chunkservers must follow another MDS to show that it lives.
	rivalFor = 2 * backend.FollowsFor
)

// errRival is backend.ErrClosed, so that the caller tries the next MDS.
var errRival = fmt.Errorf("%w: chunkservers follow another MDS, whose metadata this one lacks", backend.ErrClosed)

var errReplaced = fmt.Errorf("%w: the chunkservers follow another MDS of this cluster, since the metadata were restored or rebuilt", backend.ErrExists)

// WatchRivals asks the chunkservers whom they follow, whenever half of them do not report here. It returns
// backend.ErrExists when this MDS has to end since more follow another one, and nil when ctx ends.
func (c *Cluster) WatchRivals(ctx context.Context) error {
	var since time.Time
	for range waits.Ticks(ctx, watchEvery) {
		began := c.now()
		outvoted := (!since.IsZero() || c.missesHalf()) && c.isOutvoted(ctx)
		c.witnesses.change(func() { c.witnesses.outvoted = outvoted })
		switch {
		case c.replaced.Load():
			return errReplaced
		case !outvoted:
			since = time.Time{}
		case since.IsZero():
			since = c.now()
		case began.Sub(since) >= rivalFor:
			return errReplaced
		}
	}
	return nil
}

// checkAfterSilence polls the chunkservers before it lets the first heartbeat after a silence count. That heartbeat may
// have waited in a socket while this process was paused and another MDS replaced it.
func (c *Cluster) checkAfterSilence(ctx context.Context) error {
	c.waking.Lock()
	defer c.waking.Unlock()
	if c.opts.Survey != nil && c.witnesses.lapsed(c.now().Add(-c.opts.UnstableAfter)) && c.isOutvoted(ctx) {
		return errRival
	}
	return ctx.Err()
}

// missesHalf reports whether a rival could have as many chunkservers as this MDS.
func (c *Cluster) missesHalf() bool {
	all := 0
	for _, s := range c.stored.Load().servers {
		if !s.Forgotten {
			all++
		}
	}
	return all > 0 && 2*c.witnesses.heardSince(c.now().Add(-backend.FollowsFor)) <= all
}

// isOutvoted asks the chunkservers whether more of them follow one rival than this MDS. The random writer ids break a
// tie, so both MDS reach the same result.
func (c *Cluster) isOutvoted(ctx context.Context) bool {
	answers := c.askServers(ctx)
	own, _, err := c.compare(ctx, backend.Progress{})
	if err != nil {
		return false // the term is over
	}
	followers := followersIn(answers)
	for writer, n := range followers {
		if mine := followers[own.Writer]; n > mine || n == mine && writer > own.Writer {
			return true
		}
	}
	c.checkAnswers(ctx, answers)
	return false
}

// checkNoRival returns errRival if old metadata must not begin a new history, because a chunkserver follows another
// running MDS, or because a later restore has replaced them.
func (c *Cluster) checkNoRival(ctx context.Context, own backend.Progress, seen evidence) error {
	if c.opts.Survey == nil {
		return nil
	}
	if seen.follows && seen.Writer != own.Writer {
		return errRival
	}
	answers := c.askServers(ctx)
	for writer := range followersIn(answers) {
		if writer != own.Writer {
			return errRival
		}
	}
	if err := ctx.Err(); err != nil || seen.Restores <= own.Restores {
		return err
	}
	return c.checkNotReplaced(ctx, own, answers)
}

// checkNotReplaced decides about metadata that predate a restore, although the restored MDS may only be restarting.
// They may continue if an operator has just restored them, or if half of the answering chunkservers still follow their
// history.
func (c *Cluster) checkNotReplaced(ctx context.Context, own backend.Progress, answers map[backend.ServerID]backend.Report) error {
	restored, err := store.Read(ctx, c.db, store.GetRestored)
	if err != nil || restored != nil && restored.BackupAt != 0 {
		return err
	}
	stayed := 0
	for _, r := range answers {
		if r.Metadata.History == own.History {
			stayed++
		}
	}
	if stayed > 0 && 2*stayed >= len(answers) {
		return nil
	}
	if len(answers) > 0 && c.missesHalf() {
		c.replaced.Store(true)
	}
	return errRival
}

// followersIn counts the followers of each running MDS, by its backend.Progress.Writer.
func followersIn(answers map[backend.ServerID]backend.Report) map[uint64]int {
	followers := map[uint64]int{}
	for _, r := range answers {
		if r.Follows {
			followers[r.Metadata.Writer]++
		}
	}
	return followers
}
