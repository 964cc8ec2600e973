package repository

import (
	"cmp"
	"context"
	"fmt"
	"maps"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume/gpt"
)

// Extents describes a volume from off on, in at least one and at most limit extents.
type Extents func(ctx context.Context, off, length int64, limit int) ([]backend.Extent, error)

// Source is a snapshot to back up. Methods and their Extents are called concurrently.
type Source interface {
	Read(ctx context.Context, data []byte, off int64) error
	// Allocation is an Extents whose holes read as zeros.
	Allocation(ctx context.Context, off, length int64, limit int) ([]backend.Extent, error)
	// Changes returns an Extents in whose holes both snapshots show the same, or nil if other is gone.
	Changes(ctx context.Context, other Snapshot) (Extents, error)
}

// Journal lets work go on after a crash. Save fails if somebody else has taken the work over.
type Journal interface {
	Save(ctx context.Context, checkpoint any) error
	Progress(position, total int64)
}

// WritePoint is the checkpoint of Write.
type WritePoint struct {
	// Draft is a manifest among the packs. Its regions from Next on are still those of the snapshot Base.
	Draft string    `json:"draft"`
	Next  int64     `json:"next"`
	Base  *Snapshot `json:"base"`
}

// MayCommit reports whether all data of a snapshot was uploaded. The upload of the manifest may then be in flight, even
// after Write has returned an error.
func (p WritePoint) MayCommit(of Snapshot) bool { return p.Draft != "" && p.Next*regionSize >= of.Size }

// writer turns the manifest of the last backup into that of the new one, region by region.
type writer struct {
	*Repository
	ref     Ref
	source  Source
	journal Journal
	at      WritePoint
	m       *Manifest
	packer  *packer
	changes Extents         // nil if all has to be read
	avoid   map[string]bool // packs whose frames are sent again
	batch   [batchFrames]frame
	// unsaved bytes were read since the last draft, which had draftSize.
	unsaved, draftSize int64
}

// Write makes a backup, from the checkpoint on. It sends only what the newest backup of the series lacks.
// The series must not be pruned meanwhile. After ErrUnreachable, call it again.
func (r *Repository) Write(ctx context.Context, ref Ref, of Snapshot, source Source, journal Journal, at WritePoint) (*Manifest, error) {
	w := &writer{Repository: r, ref: ref, source: source, journal: journal, at: at, packer: r.newPacker(ref)}
	defer w.packer.wait()
	if err := w.begin(ctx, of); err != nil {
		return nil, err
	}
	for _, step := range []func(context.Context) error{w.choosePacks, w.writeRegions, w.noteStored, w.chooseBlockSize, w.checkpoint, w.lock, w.commit} {
		if err := step(ctx); err != nil {
			return nil, err
		}
	}
	return w.m, nil
}

func (w *writer) begin(ctx context.Context, of Snapshot) (err error) {
	if w.at.Draft != "" {
		w.m, err = w.getManifest(ctx, packObject(w.ref.Series, w.at.Draft), w.ref)
	}
	if w.at.Draft == "" || isLost(err) {
		err = w.beginAnew(ctx, of)
	}
	if err == nil && w.at.Base != nil && w.at.Base.Size == of.Size {
		w.changes, err = w.source.Changes(ctx, *w.at.Base)
	}
	return err
}

func (w *writer) beginAnew(ctx context.Context, of Snapshot) error {
	w.at = WritePoint{}
	w.m = &Manifest{Series: w.ref.Series, ID: w.ref.ID, Snapshot: of, Regions: map[int64]region{}, Packs: map[string]pack{}}
	refs, err := w.ListRecent(ctx, w.ref.Series, of.Volume)
	if err != nil {
		return err
	}
	base, err := w.newestIntact(ctx, refs)
	if base != nil {
		w.at.Base, w.m.Regions, w.m.Packs, w.m.Lock = &base.Snapshot, base.Regions, base.Packs, base.Lock
		w.m.RetentionLost = base.RetentionLost
		maps.DeleteFunc(w.m.Regions, func(n int64, _ region) bool { return n >= w.m.regionCount() })
	}
	return err
}

// choosePacks selects the packs whose live frames are uploaded again: lost packs, large ones that are two thirds
// unused, and groups of small ones.
func (w *writer) choosePacks(ctx context.Context) (err error) {
	if w.avoid, err = w.lostPacks(ctx); err != nil {
		return err
	}
	if err := w.avoidOverwritten(ctx); err != nil {
		return err
	}
	for n, g := range w.m.Regions {
		if g.usesAny(w.avoid) {
			w.at.Next = min(w.at.Next, n)
		}
	}
	for name, live := range w.m.liveBytes() {
		if size := w.m.Packs[name].Size; size > packSize/16 && live < size/3 {
			w.avoid[name] = true
		}
	}
	w.mergeSmallPacks()
	return nil
}

// minPacksToMerge is the number of small packs of a similar size at which they are uploaded again as one. Otherwise every backup
// of a quiet volume would make all later manifests longer.
const minPacksToMerge = 16

func (w *writer) mergeSmallPacks() {
	for most := int64(packSize / minPacksToMerge); most > 0; most /= minPacksToMerge {
		var similar []string
		for name, p := range w.m.Packs {
			if p.Size <= most && p.Size > most/minPacksToMerge {
				similar = append(similar, name)
			}
		}
		if len(similar) >= minPacksToMerge {
			for _, name := range similar {
				w.avoid[name] = true
			}
		}
	}
}

func (w *writer) lostPacks(ctx context.Context) (map[string]bool, error) {
	sizes, err := w.store.List(ctx, packObject(w.ref.Series, ""))
	if err != nil {
		return nil, err
	}
	w.reportPacks(w.m, len(sizes))
	lost := map[string]bool{}
	for name, p := range w.m.Packs {
		if _, marked := sizes[name+damagedMark]; marked || sizes[name] != p.Size {
			lost[name] = true
		}
	}
	return lost, nil
}

func (w *writer) writeRegions(ctx context.Context) error {
	known := w.m.regionNumbers()
	find := scanner{extents: w.changes, size: w.m.Snapshot.Size}
	if w.changes == nil {
		find.extents = w.source.Allocation
	}
	for n := w.at.Next; n < w.m.regionCount(); n = w.at.Next {
		w.journal.Progress(n*regionSize, w.m.Snapshot.Size)
		found, err := find.frames(ctx, n)
		if err == nil {
			err = w.writeRegion(ctx, n, found)
		}
		if err != nil {
			return err
		}
		for len(known) > 0 && known[0] <= n {
			known = known[1:]
		}
		w.at.Next = max(n+1, find.holeEnd/regionSize)
		if len(known) > 0 {
			w.at.Next = min(w.at.Next, known[0])
		}
		// The drafts of a huge volume stay below 1 % of its data.
		if w.unsaved >= max(w.checkpointBytes, 100*w.draftSize) {
			if err := w.checkpoint(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

func (w *writer) chooseBlockSize(ctx context.Context) error {
	of := &w.m.Snapshot
	if !of.ClusterBlocks {
		return nil
	}
	head := make([]byte, min(of.Size, gpt.HeadSize))
	if err := w.source.Read(ctx, head, 0); err != nil {
		return fmt.Errorf("look for a partition table: %w", err)
	}
	of.Geometry.BlockSize = cmp.Or(gpt.BlockSize(head), 512)
	return nil
}

// checkpoint uploads the pending packs and a draft manifest, and saves the position. It also runs before commit,
// and fails in a gateway that has lost the task. So a former owner can only commit the same manifest as its successor.
func (w *writer) checkpoint(ctx context.Context) error {
	stored, err := w.packer.flush(ctx)
	if err != nil {
		return err
	}
	maps.Copy(w.m.Packs, stored)
	live := w.m.liveBytes()
	maps.DeleteFunc(w.m.Packs, func(name string, _ pack) bool { return live[name] == 0 })
	old := w.at.Draft
	if old == "" && len(stored) == 0 && w.at.Next >= w.m.regionCount() {
		return w.journal.Save(ctx, WritePoint{}) // nothing was sent, so the manifest is the only object
	}
	w.at.Draft, w.unsaved = newPackName(w.ref.ID), 0
	if w.draftSize, err = w.putManifest(ctx, packObject(w.ref.Series, w.at.Draft), w.m); err != nil {
		return err
	}
	if err := w.journal.Save(ctx, w.at); err != nil {
		return err
	}
	w.dropDraft(ctx, old)
	return nil
}

func (w *writer) commit(ctx context.Context) error {
	lost, err := w.lostPacks(ctx)
	if err != nil {
		return err
	}
	if len(lost) > 0 {
		return fmt.Errorf("%d packs are %w: the store has lost them, and they will be sent again", len(lost), backend.ErrUnreachable)
	}
	if _, err := w.putManifest(ctx, w.ref.object(), w.m); err != nil {
		return err
	}
	w.dropDraft(ctx, w.at.Draft)
	return nil
}

func (w *writer) dropDraft(ctx context.Context, name string) {
	if name != "" {
		_ = w.store.Delete(ctx, packObject(w.ref.Series, name)) // otherwise Prune deletes it
	}
}
