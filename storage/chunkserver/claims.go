package chunkserver

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// claimTimeout bounds the wait for the MDS. The gateway then sends its operation again.
	claimTimeout = 2 * time.Second
	// maxConfirmed bounds the claims that are remembered.
	maxConfirmed = 4096
)

// claimGuard keeps gateways from destroying locked snapshots. A grant names only a volume and an epoch. Its holder could
// create the volume's chunk on another copyset, which would empty the file that both copysets share, or could graft into
// a layer of a snapshot. So the MDS must confirm these two operations, for the chunks that existed at the last lock. It
// implements copyset.Claims.
type claimGuard struct {
	*core
	// upTo is the last backend.Instructions.GuardedUpTo. It is stored, because the MDS may be away at the next start.
	upTo atomic.Uint64
	// stored is the value on the disk. Only load and run use it.
	stored uint64

	mu sync.Mutex // guards confirmed
	// confirmed has the upTo under which the MDS has confirmed each claim. A copy is filled by many grafts, and no lock
	// can need its chunks before upTo has changed.
	confirmed map[backend.ChunkClaim]uint64
}

func (g *claimGuard) load() error {
	_, err := getRecord(g.fs, g.dir.path, guardedName, &g.stored)
	if errors.Is(err, backend.ErrChecksum) { // guard all chunks until the MDS answers
		g.stored, err = uint64(backend.MaxLayeredChunk), nil
	}
	g.upTo.Store(g.stored)
	return err
}

func (g *claimGuard) run() {
	g.repeat(probeEvery, func() {
		if upTo := g.upTo.Load(); upTo != g.stored && putRecord(g.fs, g.dir.path, guardedName, upTo) == nil { // the watchdog reports a disk that fails
			g.stored = upTo
		}
	})
}

// Guards implements copyset.Claims. Without grants, any client could remove the snapshot anyway.
func (g *claimGuard) Guards(id backend.ChunkID) bool {
	return g.opts.Verify != nil && uint64(id) <= g.upTo.Load()
}

// Check implements copyset.Claims.
func (g *claimGuard) Check(ctx context.Context, c backend.ChunkClaim) error {
	upTo := g.upTo.Load()
	g.mu.Lock()
	known := g.confirmed[c] == upTo
	g.mu.Unlock()
	if known {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, g.scale.Stretch(claimTimeout))
	defer cancel()
	if err := g.opts.Topology.(backend.ClaimChecker).CheckClaim(ctx, c); errors.Is(err, backend.ErrDenied) {
		return err
	} else if err != nil {
		return fmt.Errorf("%w: it waits for the MDS to confirm %v: %v", backend.ErrOverload, c.ID, err)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.confirmed == nil || len(g.confirmed) == maxConfirmed {
		g.confirmed = map[backend.ChunkClaim]uint64{}
	}
	g.confirmed[c] = upTo
	return nil
}
