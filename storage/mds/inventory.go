package mds

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// An inventory compares restored metadata with the copysets, in both directions. It finds what the copysets hold and
// the metadata do not refer to, and what the metadata refer to and the copysets have deleted or fenced. It does not ask
// which operation has caused a difference, so a new kind of operation needs no case here. Such an operation must only
// fence a chunk before it deletes it.
//
// An inventory needs an answer from every copyset: a missing answer must not pass for a missing chunk.
//
// It misses a copyset that is newer than the backup while all of its chunkservers are down, or while it has a learner.
// Nothing is freed there, but the segments on it count as holes.
type inventory struct {
	// accounts has an entry for each volume that the metadata or the copysets know.
	accounts map[backend.VolumeID]*account
	// deleted has the volumes and snapshots that a copyset has deleted.
	deleted map[backend.VolumeID]bool
}

// inOrder returns the accounts by volume id, so a source comes before its clones.
func (inv *inventory) inOrder() []*account {
	return slices.SortedFunc(maps.Values(inv.accounts), func(a, b *account) int { return cmp.Compare(a.id, b.id) })
}

func (inv *inventory) accountOf(id backend.VolumeID) *account {
	if inv.accounts[id] == nil {
		inv.accounts[id] = &account{
			id: id, oldest: map[backend.CopysetID]backend.ChunkID{}, firstChunks: map[backend.SegmentIndex]backend.ChunkRef{}, newerSnapshots: map[uint32]bool{},
			births: map[backend.SegmentIndex]backend.ChunkID{},
		}
	}
	return inv.accounts[id]
}

func (m *MDS) takeInventory(ctx context.Context, r *store.Restored) (*inventory, error) {
	if m.chunks == nil || m.Cluster == nil {
		return nil, fmt.Errorf("%w: this MDS has no chunkservers to ask", backend.ErrNotSupported)
	}
	if err := m.CheckCopysetsKnown(); err != nil {
		return nil, err
	}
	copysets, err := m.Copysets(ctx)
	if err != nil {
		return nil, err
	}
	// The chunks are listed before the segments, so that those which a gateway hands back meanwhile count as known.
	unknown, err := m.listNewer(ctx, copysets, r)
	if err != nil {
		return nil, err
	}
	inv := &inventory{accounts: map[backend.VolumeID]*account{}, deleted: map[backend.VolumeID]bool{}}
	if err := m.readAccounts(ctx, inv, unknown); err != nil {
		return nil, err
	}
	for _, id := range slices.Sorted(maps.Keys(unknown)) {
		a := inv.accountOf(unknown[id].Volume)
		a.unplaced = append(a.unplaced, unknown[id].ChunkRef)
	}
	if err := m.askForDeletions(ctx, inv, copysets); err != nil {
		return nil, err
	}
	if err := cmp.Or(m.mover.forgetTransients(ctx, inv, copysets), m.mover.askForFences(ctx, inv), m.mover.findShrunk(ctx, inv, copysets), m.markDemotedDoubtful(ctx, inv, copysets)); err != nil {
		return nil, err
	}
	moved := map[backend.VolumeID]bool{}
	for _, a := range inv.inOrder() {
		a.conclude(inv.deleted, moved)
	}
	return inv, nil
}

// askCopysets calls ask concurrently for each copyset.
func askCopysets(copysets []backend.CopysetInfo, ask func(backend.CopysetID) error) error {
	var calls errgroup.Group
	calls.SetLimit(stepsAtOnce)
	for _, c := range copysets {
		calls.Go(func() error {
			if err := ask(c.ID); err != nil {
				return fmt.Errorf("compare the restored metadata with %v: %w", c.ID, err)
			}
			return nil
		})
	}
	return calls.Wait()
}

// listNewer returns the chunks that were allocated between the backup and its restore.
func (m *MDS) listNewer(ctx context.Context, copysets []backend.CopysetInfo, r *store.Restored) (map[backend.ChunkID]backend.OwnedChunk, error) {
	var mu sync.Mutex // guards newer
	newer := map[backend.ChunkID]backend.OwnedChunk{}
	return newer, askCopysets(copysets, func(copyset backend.CopysetID) error {
		found, err := m.chunks.List(ctx, copyset, r.After, r.UpTo)
		mu.Lock()
		defer mu.Unlock()
		for _, c := range found {
			newer[c.ID] = c
		}
		return err
	})
}

// readAccounts opens an account for each volume of the metadata, and deletes the chunks of its segments from unknown.
func (m *MDS) readAccounts(ctx context.Context, inv *inventory, unknown map[backend.ChunkID]backend.OwnedChunk) error {
	volumes, err := store.Read(ctx, m.db, func(tx store.Txn) ([]*store.Volume, error) {
		volumes, err := volumesAmong(tx, nil)
		for i := 0; i < len(volumes) && err == nil; i++ {
			err = inv.accountOf(volumes[i].ID).read(tx, volumes[i])
		}
		return volumes, err
	})
	for i := 0; i < len(volumes) && err == nil; i++ {
		a := inv.accountOf(volumes[i].ID)
		err = m.eachPage(ctx, a.id, func(page []backend.Segment) error {
			return m.db.View(ctx, func(tx store.Txn) error {
				for _, s := range page {
					born, err := store.Birth(tx, store.SegmentID{Volume: a.id, Index: s.Index}, s.Chunks)
					if err != nil {
						return err
					}
					a.firstChunks[s.Index], a.births[s.Index] = s.Chunks[0], born
					for _, c := range s.Chunks {
						a.oldest[c.Copyset] = min(cmp.Or(a.oldest[c.Copyset], born), born)
						delete(unknown, c.ID)
					}
				}
				return nil
			})
		})
	}
	return err
}

// askForDeletions finds the volumes and snapshots that the copysets have deleted, and the snapshots that the copysets
// have but the metadata lack.
func (m *MDS) askForDeletions(ctx context.Context, inv *inventory, copysets []backend.CopysetInfo) error {
	var mu sync.Mutex // guards inv.deleted, and newestVersion and newerSnapshots of all accounts
	return askCopysets(copysets, func(copyset backend.CopysetID) (err error) {
		var newest map[backend.VolumeID]uint32
		if m.snapshots != nil {
			if newest, err = m.snapshots.Versions(ctx, copyset, nil); err != nil {
				return err
			}
		}
		var known, possible []backend.VolumeID
		for _, a := range inv.accounts {
			known, possible = append(known, a.knownOn(copyset)...), append(possible, a.unknownSnapshots(newest[a.id])...)
		}
		found, err := m.chunks.FindDeleted(ctx, copyset, slices.Concat(known, possible))
		if err != nil {
			return err
		}
		slices.Sort(found)
		mu.Lock()
		defer mu.Unlock()
		for _, id := range known {
			if _, deleted := slices.BinarySearch(found, id); deleted {
				inv.deleted[id] = true
			}
		}
		for _, id := range possible {
			if _, deleted := slices.BinarySearch(found, id); !deleted {
				volume, version := id.Split()
				inv.accounts[volume].newerSnapshots[version] = true
			}
		}
		for _, a := range inv.accounts {
			a.newestVersion = max(a.newestVersion, newest[a.id])
		}
		return nil
	})
}
