package admin

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/pki"
)

// TransferLeader has another chunkserver lead a copyset, and waits for that. If to is 0, it is the follower that is
// most up to date. links is nil without TLS.
func TransferLeader(ctx context.Context, meta *remote.Meta, links *pki.Links, id backend.CopysetID, to backend.ServerID) error {
	if err := checkPeer(ctx, meta, id, to); err != nil {
		return err
	}
	chunks := remote.NewChunks(meta, remote.Options{
		Client: "leader transfer on " + pki.HostName(), Dial: links.Dial(pki.Chunkserver), Logger: slog.New(slog.DiscardHandler),
		ConnectTimeout: 8 * time.Second, // there is only one attempt, and a busy server is not a dead one
	})
	defer chunks.Close()
	if to != 0 { // otherwise the leader would wait for a dead peer, and the error would name the leader
		if _, err := chunks.ServerStatus(ctx, to); err != nil {
			return fmt.Errorf("%s does not answer, so it cannot lead: start it, or leave --to out: %w", to.Name(), err)
		}
	}
	return chunks.TransferLeader(ctx, id, to)
}

// checkPeer returns backend.ErrNotFound if the copyset does not exist, or if to is neither 0 nor one of its peers.
func checkPeer(ctx context.Context, meta *remote.Meta, id backend.CopysetID, to backend.ServerID) error {
	copysets, err := meta.Copysets(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(copysets, func(c backend.CopysetInfo) bool { return c.ID == id })
	if i < 0 {
		return fmt.Errorf("%w: the cluster has no copyset %d; `curve-nbd copyset list` shows them", backend.ErrNotFound, id)
	}
	if to == 0 || slices.Contains(copysets[i].Peers, to) {
		return nil
	}
	var names []string
	for _, peer := range copysets[i].Peers {
		names = append(names, peer.Name())
	}
	return fmt.Errorf("%w: copyset %d is on %s, not on %s", backend.ErrNotFound, id, strings.Join(names, ", "), to.Name())
}

// maxNamedVolumes bounds the volumes that are named.
const maxNamedVolumes = 20

// VolumesOn names the volumes that have chunks on a copyset.
func VolumesOn(ctx context.Context, meta *remote.Meta, id backend.CopysetID) (names []string, err error) {
	volumes, err := meta.Volumes(ctx, "")
	if err != nil {
		return nil, err
	}
	more := 0
	for _, v := range volumes {
		segments, err := meta.Segments(ctx, v.ID)
		if err != nil {
			return nil, err
		}
		on := func(c backend.ChunkRef) bool { return c.Copyset == id }
		if !slices.ContainsFunc(segments, func(s backend.Segment) bool { return slices.ContainsFunc(s.Chunks, on) }) {
			continue
		}
		if len(names) < maxNamedVolumes {
			names = append(names, v.Name)
		} else {
			more++
		}
	}
	if more > 0 {
		names = append(names, fmt.Sprintf("%d more", more))
	}
	return names, nil
}

// RecoverCopyset has a copyset go on without its lost replicas, and returns the new leader once there is one.
func RecoverCopyset(ctx context.Context, meta *remote.Meta, id backend.CopysetID, lost []backend.ServerID) (backend.ServerID, error) {
	if _, err := meta.Recover(ctx, id, true); err != nil {
		return 0, err
	}
	for {
		copysets, err := meta.Copysets(ctx)
		if err != nil {
			return 0, err
		}
		i := slices.IndexFunc(copysets, func(c backend.CopysetInfo) bool { return c.ID == id })
		if i >= 0 && isLedWithout(copysets[i], lost) {
			return copysets[i].Leader, nil
		}
		if !waits.Sleep(ctx, 200*time.Millisecond) {
			return 0, fmt.Errorf("copyset %d has no leader yet, but will have: %w", id, ctx.Err())
		}
	}
}

// isLedWithout reports whether a copyset has a leader whose voters include none of the lost replicas. If the leader is
// not a peer, the MDS does not know its voters, and it is enough that it leads.
func isLedWithout(c backend.CopysetInfo, lost []backend.ServerID) bool {
	isLost := func(id backend.ServerID) bool { return slices.Contains(lost, id) }
	r, peer := c.Replicas[c.Leader]
	return c.Leader != 0 && (!peer || r.Leader == c.Leader && len(r.Voters) > 0 && !slices.ContainsFunc(r.Voters, isLost))
}

// DialMeta returns a client of the MDS at addresses. links returns nil without TLS.
func DialMeta(addresses []string, links func() (*pki.Links, error)) (*remote.Meta, error) {
	l, err := links()
	if err != nil {
		return nil, err
	}
	return remote.DialMeta(addresses, remote.MetaOptions{Dialer: l.Dial(pki.MDS)})
}
