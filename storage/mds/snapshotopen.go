package mds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// On a cluster, any number of gateways can open a snapshot. Such an open is not stored, and its epoch is a random
// number that only identifies it in renewals. If a snapshot is removed before a new MDS has heard of a reader, the
// copysets refuse the reads.

// servesSnapshot reports whether id is that of a snapshot on a cluster.
func (m *MDS) servesSnapshot(id backend.VolumeID) bool {
	_, version := id.Split()
	return m.snapshots != nil && version != 0
}

// namesSnapshot is servesSnapshot for a name.
func (m *MDS) namesSnapshot(name string) bool {
	_, _, is := backend.SplitSnapshot(name)
	return m.snapshots != nil && is
}

// readySnapshot returns a snapshot that can be read, or ErrNotFound.
func readySnapshot(tx store.Txn, id backend.VolumeID) (*store.Volume, *store.Snapshot, error) {
	v, s, err := store.GetSnapshot(tx, id)
	if err == nil && !s.Ready() {
		err = fmt.Errorf("%w: no %v", backend.ErrNotFound, id)
	}
	return v, s, err
}

func (m *MDS) openSnapshot(ctx context.Context, name string, mode backend.OpenMode) (backend.Lease, error) {
	info, err := m.Snapshot(ctx, name)
	if err != nil {
		return backend.Lease{}, err
	}
	info.Epoch = 1 + rand.N[backend.Epoch](1<<48)
	m.renewals.renew(backend.Open{Volume: info.ID, Epoch: info.Epoch})
	return backend.Lease{Volume: info, Epoch: info.Epoch, Mode: mode, Session: 1}, nil
}

// updateForSnapshot is updateFor for a snapshot, which can only be removed or get new QoS limits from its volume.
func updateForSnapshot(tx store.Txn, o backend.Open) (backend.VolumeUpdate, error) {
	v, s, err := readySnapshot(tx, o.Volume)
	if errors.Is(err, backend.ErrNotFound) {
		return backend.VolumeUpdate{Volume: backend.VolumeInfo{ID: o.Volume}, Lost: true, Mark: 1}, nil
	}
	if err != nil {
		return backend.VolumeUpdate{}, err
	}
	info := s.Info(v)
	info.Epoch = o.Epoch
	return backend.VolumeUpdate{Volume: info, Mark: uint64(crc32.ChecksumIEEE(fmt.Append(nil, info.QoS)))<<2 | 2}, nil
}

// checkUnread returns ErrBusy if a snapshot of the volume is open.
func (m *MDS) checkUnread(id backend.VolumeID) error {
	if m.renewals.readers.anyRecent(func(o openKey) bool { of, _ := o.volume.Split(); return of == id }) {
		return fmt.Errorf("%w: a gateway has one of its snapshots open", backend.ErrBusy)
	}
	return nil
}

// snapshotSegments is SegmentsFrom for a snapshot. It leaves out newer segments, because their copysets may not know
// the snapshot.
func (m *MDS) snapshotSegments(ctx context.Context, id backend.VolumeID, from backend.SegmentIndex) (segments []backend.Segment, more bool, err error) {
	var s *store.Snapshot
	err = m.db.View(ctx, func(tx store.Txn) (err error) {
		_, s, err = readySnapshot(tx, id)
		return err
	})
	for more = true; err == nil && more && len(segments) == 0; {
		segments, more, err = m.SegmentsFrom(ctx, s.Volume, from)
		if more {
			from = segments[len(segments)-1].Index + 1
		}
		err = cmp.Or(err, m.db.View(ctx, func(tx store.Txn) (failed error) {
			segments = slices.DeleteFunc(segments, func(seg backend.Segment) bool {
				has, err := hasSegment(tx, s, seg)
				failed = cmp.Or(failed, err)
				return !has
			})
			return failed
		}))
	}
	return segments, more, err
}

// snapshotSegment returns the chunks of a segment of a snapshot. It returns ErrNotFound only for a hole.
func snapshotSegment(tx store.Txn, id backend.VolumeID, index backend.SegmentIndex) ([]backend.ChunkRef, error) {
	_, s, err := readySnapshot(tx, id)
	if errors.Is(err, backend.ErrNotFound) {
		err = fmt.Errorf("%w: the snapshot was removed", backend.ErrStaleEpoch)
	}
	if err != nil {
		return nil, err
	}
	chunks, err := store.GetSegment(tx, store.SegmentID{Volume: s.Volume, Index: index})
	if err != nil {
		return nil, err
	} else if has, err := hasSegment(tx, s, backend.Segment{Index: index, Chunks: chunks}); err != nil || !has {
		return nil, cmp.Or(err, fmt.Errorf("%w: not allocated", backend.ErrNotFound))
	}
	return chunks, nil
}

// hasSegment reports whether a segment of its volume was allocated before a snapshot.
func hasSegment(tx store.Txn, s *store.Snapshot, seg backend.Segment) (bool, error) {
	if seg.Chunks == nil || seg.Chunks[0].ID <= s.LastChunk {
		return seg.Chunks != nil, nil
	}
	born, err := store.Birth(tx, store.SegmentID{Volume: s.Volume, Index: seg.Index}, seg.Chunks)
	return born <= s.LastChunk, err
}
