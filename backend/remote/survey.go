package remote

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/timing"
)

const (
	// surveyTimeout bounds a survey. It is short, because the caller only looks ahead, and may never need the copyset
	// that has no leader.
	surveyTimeout = time.Second
	// surveysAtOnce bounds the chunkservers that are asked at a time.
	surveysAtOnce = 32
)

var _ backend.Surveyor = (*Chunks)(nil)

// Survey implements backend.Surveyor, with one call to each leading chunkserver.
func (c *Chunks) Survey(ctx context.Context, q backend.Survey, chunks []backend.ChunkRef) map[backend.ChunkID][]backend.Extent {
	ctx, cancel := timing.Within(ctx, c.where, surveyTimeout)
	defer cancel()
	var mu sync.Mutex // guards found
	found := make(map[backend.ChunkID][]backend.Extent, len(chunks))
	var calls errgroup.Group
	calls.SetLimit(surveysAtOnce)
	for _, group := range c.byLeader(chunks) {
		calls.Go(func() error {
			answers := c.surveyLeader(ctx, q, group)
			mu.Lock()
			defer mu.Unlock()
			for i, extents := range answers {
				found[group[i].ID] = extents
			}
			return nil
		})
	}
	_ = calls.Wait() // none fails
	return found
}

// byLeader groups chunks by the server that leads their copysets. Each copyset without a known leader gets a group of
// its own.
func (c *Chunks) byLeader(chunks []backend.ChunkRef) (groups [][]backend.ChunkRef) {
	ofCopyset, ofServer := map[backend.CopysetID]int{}, map[backend.ServerID]int{}
	for _, ref := range chunks {
		i, placed := ofCopyset[ref.Copyset]
		if !placed {
			known, _ := c.routes.leader(ref.Copyset)
			i, placed = ofServer[known.leader]
			if !placed || known.leader == 0 {
				i, groups = len(groups), append(groups, nil)
			}
			ofCopyset[ref.Copyset], ofServer[known.leader] = i, i
		}
		groups[i] = append(groups[i], ref)
	}
	return groups
}

// surveyLeader asks the leader of the first chunk for the extents of the chunks. The result may cover only the first
// few, and has nil for a chunk without an answer.
func (c *Chunks) surveyLeader(ctx context.Context, q backend.Survey, chunks []backend.ChunkRef) [][]backend.Extent {
	first := chunks[0]
	req := &pb.GetExtentsRequest{Volume: uint64(q.View), Length: first.Size}
	if q.Changes {
		req = changesRequest(q.View, q.Since, first)
	}
	for _, ref := range chunks[1:] {
		req.MoreChunks, req.MoreCopysets = append(req.MoreChunks, uint64(ref.ID)), append(req.MoreCopysets, uint32(ref.Copyset))
	}
	answers := make([][]backend.Extent, len(chunks))
	reply, err := c.askExtents(ctx, first, req)
	if err != nil {
		return answers
	}
	answers[0], _ = appendExtents(nil, reply, first.Size)
	if more := decodeRuns(reply.GetMoreRuns(), first.Size, len(chunks)-1); len(more) > 0 { // an older server has none
		return append(answers[:1], more...)
	}
	return answers
}

// decodeRuns decodes GetExtentsReply.more_runs for at most so many chunks. It returns nil unless all of it is valid.
func decodeRuns(runs []int64, chunkSize int64, chunks int) (all [][]backend.Extent) {
	var extents []backend.Extent
	left := chunkSize
	for _, run := range runs {
		if len(all) == chunks || run > left || run < -left || run == 0 && extents != nil {
			return nil
		}
		extents = backend.AppendExtent(extents, max(run, -run), run < 0)
		left -= max(run, -run)
		if left == 0 || run == 0 {
			all, extents, left = append(all, extents), nil, chunkSize
		}
	}
	if extents != nil {
		return nil
	}
	return all
}
