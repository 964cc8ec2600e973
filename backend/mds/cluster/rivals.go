package cluster

import (
	"context"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// A rival is an MDS of this cluster that leads another group: metadata were restored twice, or beside an MDS that
// was only cut off. The two know nothing of each other, but both know the chunkservers.
const (
	// watchEvery is how often an MDS that misses half of its chunkservers asks them.
	watchEvery = 500 * time.Millisecond
	// rivalFor is how long chunkservers must follow another MDS to show that it lives.
	rivalFor = 2 * backend.FollowsFor
)

// errRival is backend.ErrClosed, so that the caller tries the next MDS.
var errRival = fmt.Errorf("%w: chunkservers follow another MDS, whose metadata this one lacks", backend.ErrClosed)

// WatchRivals asks the chunkservers whom they follow, whenever half of them do not report here. It returns
// backend.ErrExists when this MDS has to end since more follow another one, and nil when ctx ends.
func (c *Cluster) WatchRivals(ctx context.Context) error {
	ticker := time.NewTicker(watchEvery)
	defer ticker.Stop()
	var since time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
		}
		began := c.now()
		outvoted := (!since.IsZero() || c.missesHalf()) && c.isOutvoted(ctx)
		c.witnesses.change(func() { c.witnesses.outvoted = outvoted })
		switch {
		case !outvoted:
			since = time.Time{}
		case since.IsZero():
			since = c.now()
		case began.Sub(since) >= rivalFor:
			return fmt.Errorf("%w: the chunkservers follow another MDS of this cluster: the metadata were restored or rebuilt twice, or while an MDS lived", backend.ErrExists)
		}
	}
}

// missesHalf says whether a rival could have as many chunkservers as this MDS.
func (c *Cluster) missesHalf() bool {
	all := 0
	for _, s := range c.stored.Load().servers {
		if !s.Forgotten {
			all++
		}
	}
	return all > 0 && 2*c.witnesses.heardSince(c.now().Add(-backend.FollowsFor)) <= all
}

// isOutvoted asks the chunkservers whether more of them follow one rival than this MDS. Of two with as many,
// each comes to the same answer.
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

// checkNoRival returns errRival if a chunkserver follows another MDS than own.
func (c *Cluster) checkNoRival(ctx context.Context, own backend.Progress, seen evidence) error {
	if seen.follows && seen.Writer != own.Writer {
		return errRival
	}
	for writer := range followersIn(c.askServers(ctx)) {
		if writer != own.Writer {
			return errRival
		}
	}
	return ctx.Err()
}

// followersIn counts the chunkservers of each MDS that lives, by its backend.Progress.Writer.
func followersIn(answers map[backend.ServerID]backend.Report) map[uint64]int {
	followers := map[uint64]int{}
	for _, r := range answers {
		if r.Follows {
			followers[r.Metadata.Writer]++
		}
	}
	return followers
}
