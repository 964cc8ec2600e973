package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
)

// Operations on volumes, by name. Meta does them, and the gateway updates its open exports.
// Errors are those of backend.Meta.

// checkNotReadOnly keeps a read-only gateway from changing volumes. Neither a cluster nor CurveBS would refuse it.
func (g *Gateway) checkNotReadOnly() error {
	if g.opts.ReadOnly {
		return fmt.Errorf("this gateway is %w", backend.ErrReadOnly)
	}
	return nil
}

// CheckSpec returns why no volume can be created in the pool of spec, or with its encryption.
func (g *Gateway) CheckSpec(ctx context.Context, spec backend.VolumeSpec) error {
	switch err := g.CheckPool(ctx, spec.Pool); {
	case err != nil || !spec.Encrypt:
		return err
	case g.traits.Encryption == nil:
		return backend.ErrNoEncryption
	}
	return g.traits.Encryption.CheckEncryption(ctx)
}

// CreateVolume makes an empty volume; it can be opened at once.
func (g *Gateway) CreateVolume(ctx context.Context, spec backend.VolumeSpec) (backend.VolumeInfo, error) {
	if err := cmp.Or(g.checkNotReadOnly(), g.CheckSpec(ctx, spec)); err != nil {
		return backend.VolumeInfo{}, err
	}
	v, err := g.meta.CreateVolume(ctx, spec)
	if err == nil {
		g.log.Info("volume created", "volume", v.Name, "id", uint64(v.ID), "size", v.Size)
	}
	return v, err
}

// Volumes lists the volumes under dir, "" for all, by name. An expired lease has no Owner.
func (g *Gateway) Volumes(ctx context.Context, dir string) ([]backend.VolumeInfo, error) {
	volumes, err := g.meta.Volumes(ctx, dir)
	g.dropExpiredOwners(ctx, volumes)
	return volumes, err
}

// SearchVolumes is Volumes, narrowed if the backend is a backend.Searcher.
func (g *Gateway) SearchVolumes(ctx context.Context, dir string, prefixes []string) ([]backend.VolumeInfo, error) {
	if g.traits.Searcher == nil {
		return g.Volumes(ctx, dir)
	}
	volumes, err := g.traits.Searcher.SearchVolumes(ctx, dir, prefixes)
	g.dropExpiredOwners(ctx, volumes)
	return volumes, err
}

// Volume looks one volume up. An expired lease has no Owner.
func (g *Gateway) Volume(ctx context.Context, name string) (backend.VolumeInfo, error) {
	v, err := g.meta.Volume(ctx, name)
	one := []backend.VolumeInfo{v}
	g.dropExpiredOwners(ctx, one)
	return one[0], err
}

// VolumeByID is Volume for one that may have been renamed. ErrNotFound if it was removed.
func (g *Gateway) VolumeByID(ctx context.Context, id backend.VolumeID) (backend.VolumeInfo, error) {
	found, err := backend.LookUpVolumes(ctx, g.meta, id)
	if v, exists := found[id]; !exists || v.State == backend.VolumeRecycled {
		return backend.VolumeInfo{}, cmp.Or(err, fmt.Errorf("%w: the volume was removed", backend.ErrNotFound))
	}
	one := []backend.VolumeInfo{found[id]}
	g.dropExpiredOwners(ctx, one)
	return one[0], nil
}

// NamesOf returns the present names of some volumes, by id. It lacks those that are removed, and may have others too.
func (g *Gateway) NamesOf(ctx context.Context, ids []backend.VolumeID) (map[backend.VolumeID]string, error) {
	names := map[backend.VolumeID]string{}
	if g.traits.OtherWriters && len(ids) > 0 { // CurveBS finds a volume only by its name
		all, err := g.List(ctx)
		for _, v := range all {
			names[v.ID] = v.Name
		}
		return names, err
	}
	found, err := backend.LookUpVolumes(ctx, g.meta, ids...)
	for id, v := range found {
		if v.State != backend.VolumeRecycled {
			names[id] = v.Name
		}
	}
	return names, err
}

// ResizeVolume sets the size in bytes.
func (g *Gateway) ResizeVolume(ctx context.Context, name string, size int64) (backend.VolumeInfo, error) {
	if err := g.checkNotReadOnly(); err != nil {
		return backend.VolumeInfo{}, err
	}
	v, err := g.meta.ResizeVolume(ctx, name, size)
	if err != nil {
		return v, err
	}
	g.log.Info("volume resized", "volume", v.Name, "size", v.Size)
	if err = g.update(ctx, v); err == nil {
		g.awaitGrowth(ctx, v)
	}
	return v, err
}

// SetQoS sets the limits of the volume's load.
func (g *Gateway) SetQoS(ctx context.Context, name string, qos backend.QoS) (backend.VolumeInfo, error) {
	if err := g.checkNotReadOnly(); err != nil {
		return backend.VolumeInfo{}, err
	}
	v, err := g.meta.SetQoS(ctx, name, qos)
	if err != nil {
		return v, err
	}
	g.log.Info("volume limited", "volume", v.Name, "iops", qos.IOPS, "bytes_per_second", qos.BPS)
	for _, e := range g.openExports() { // a backup reads a snapshot
		if strings.HasPrefix(e.name, v.Name+"@") {
			e.volume().SetInfo(backend.VolumeInfo{QoS: v.QoS})
		}
	}
	return v, g.update(ctx, v)
}

// update updates the export of a volume that was changed, if it is open here. Other gateways
// learn of it by their next renewal.
func (g *Gateway) update(ctx context.Context, v backend.VolumeInfo) error {
	// An export that is being opened may have read the old values.
	if _, err := g.stableExport(ctx, v.Name); err != nil {
		return fmt.Errorf("changed, but its export does not know yet: %w", err)
	}
	for _, e := range g.openExports() {
		if e.id == v.ID {
			e.volume().SetInfo(v)
			e.notifyUpdated()
		}
	}
	return nil
}

// RenameVolume gives a volume another name. ErrBusy while it is open.
func (g *Gateway) RenameVolume(ctx context.Context, name, newName string) (backend.VolumeInfo, error) {
	if err := g.checkNotReadOnly(); err != nil {
		return backend.VolumeInfo{}, err
	}
	old, err := g.meta.Volume(ctx, name)
	if err != nil {
		return old, err
	}
	if err := g.shutOut(ctx, old); err != nil {
		return old, err
	}
	v, err := g.meta.RenameVolume(ctx, old.ID, newName)
	if errors.Is(err, backend.ErrBusy) {
		return v, g.openHere(old.Name, err)
	}
	if err != nil {
		return v, err
	}
	if v.Name != old.Name {
		g.stats.forget(old.Name)
		g.log.Info("volume renamed", "volume", v.Name, "id", uint64(v.ID), "before", old.Name)
	}
	return v, nil
}

// stableExport returns the open export of that name, or nil. It waits while the export is opening or
// closing.
func (g *Gateway) stableExport(ctx context.Context, name string) (*export, error) {
	for {
		g.mu.Lock()
		e := g.exports[name]
		if e == nil || (e.opened && !e.closing) {
			g.mu.Unlock()
			return e, nil
		}
		changing := e.ready
		g.mu.Unlock()
		select {
		case <-changing:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// shutOut fences an owner that the MDS does not hear from, before its volume is removed or
// renamed: it may only be cut off from the MDS, and still write. ErrBusy while clients read it.
func (g *Gateway) shutOut(ctx context.Context, v backend.VolumeInfo) error {
	if err := g.checkUnguarded(v); err != nil {
		return err
	}
	if err := g.checkUnguardedElsewhere(ctx, v); err != nil {
		return err
	}
	if v.Owner == "" || g.owns(v.Name) {
		return nil
	}
	updates, err := g.meta.Renew(ctx, []backend.Open{{Volume: v.ID, Follows: true}})
	if err != nil || len(updates) != 1 || !updates[0].Free {
		return err // a live owner makes Meta refuse the operation
	}
	open, _, err := g.openVolume(ctx, v, backend.OpenExclusive, attach.Purpose{Maintenance: true})
	if err != nil {
		return err
	}
	awaitClaim(ctx, open)
	return open.Close(ctx)
}

// RemoveVolume moves a volume to the recycle bin and, with purge, on out of it.
func (g *Gateway) RemoveVolume(ctx context.Context, name string, purge bool) (backend.VolumeInfo, error) {
	if err := g.checkNotReadOnly(); err != nil {
		return backend.VolumeInfo{}, err
	}
	old, err := g.meta.Volume(ctx, name)
	if err == nil && purge {
		err = cmp.Or(backend.CheckUnlocked("a snapshot of it", old.LockedUntil), g.mayPurge(ctx))
	}
	switch {
	case err != nil:
	case purge && old.Clones == 0 && g.traits.Pools != nil:
		// On a cluster, the deletion fences every owner. To fence one first would need copysets that may be lost for good.
		err = g.checkUnguarded(old)
	default:
		err = g.shutOut(ctx, old)
	}
	if err != nil {
		return old, err
	}
	// A caller that goes away between the removal and the purge would leave a volume that its repeated command cannot find.
	both, cancel := outlast(ctx)
	defer cancel()
	v, err := g.meta.RemoveVolume(both, name)
	if errors.Is(err, backend.ErrBusy) {
		err = g.openHere(strings.TrimPrefix(name, "/"), err)
	}
	if err != nil {
		return v, err
	}
	g.stats.forget(v.Name)
	g.changeLists(ctx, old.Name, []string{old.Name}, slices.Clone) // this drops the writers whose processes have ended
	g.log.Info("volume removed", "volume", v.Name, "id", uint64(v.ID), "purge", purge)
	if !purge {
		return v, nil
	}
	// Meta deletes a volume with clones when the last one is done with it.
	if err := g.purge(both, v.ID); err != nil && (v.Clones == 0 || !errors.Is(err, backend.ErrBusy)) {
		return v, fmt.Errorf("it is in the recycle bin, but its space was not freed: %w", err)
	}
	return v, nil
}

// outlast returns a context with the deadline of ctx, which goes on for a few seconds if ctx is cancelled.
func outlast(ctx context.Context) (context.Context, context.CancelFunc) {
	const grace = 5 * time.Second
	longer, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(grace, cancel) })
	if deadline, has := ctx.Deadline(); has {
		var release context.CancelFunc
		longer, release = context.WithDeadline(longer, deadline)
		_ = release // cancel ends it too
	}
	return longer, func() {
		stop()
		cancel()
	}
}

// mayPurge refuses a user who may not use the recycle bin, before the volume is moved there. ErrDenied.
func (g *Gateway) mayPurge(ctx context.Context) error {
	if g.traits.Recoverer == nil {
		return nil
	}
	if _, err := g.meta.Recycled(ctx); errors.Is(err, backend.ErrDenied) {
		return fmt.Errorf("%w. Nothing was removed: leave --purge out", err)
	}
	return nil
}

// purge frees the chunks of a recycled volume. Whatever interrupts it, the
// volume is still in the recycle bin or marked as being purged, and the backend
// finishes the work later.
func (g *Gateway) purge(ctx context.Context, id backend.VolumeID) error {
	segments, err := g.meta.PurgeVolume(ctx, id)
	if errors.Is(err, backend.ErrNotFound) {
		return nil // the backend was quicker
	}
	if err != nil {
		return err
	}
	if err := inBatches(ctx, segments, func(batch []backend.ChunkRef) error { return g.chunks.Delete(ctx, id, batch) }); err != nil {
		return err
	}
	return g.meta.PurgeDone(ctx, id)
}

// inBatches calls do for all chunks of some segments, and reports the progress.
func inBatches(ctx context.Context, segments []backend.Segment, do func([]backend.ChunkRef) error) error {
	var done, all int64 // chunks
	for _, s := range segments {
		all += int64(len(s.Chunks))
	}
	for batch := range backend.ChunkBatches(segments) {
		if err := do(batch); err != nil {
			return err
		}
		done += int64(len(batch))
		backend.ReportProgress(ctx, done*batch[0].Size, all*batch[0].Size)
	}
	return nil
}

// Recycled lists the recycle bin, oldest first.
func (g *Gateway) Recycled(ctx context.Context) ([]backend.VolumeInfo, error) {
	return g.meta.Recycled(ctx)
}

// RecoverVolume brings back the recycled volume with this id or, when there is
// none, the one last removed under this name.
func (g *Gateway) RecoverVolume(ctx context.Context, idOrName, newName string) (backend.VolumeInfo, error) {
	if err := g.checkNotReadOnly(); err != nil {
		return backend.VolumeInfo{}, err
	}
	bin, err := g.searchRecycled(ctx, idOrName)
	if errors.Is(err, backend.ErrDenied) && g.traits.Recoverer != nil {
		return g.traits.Recoverer.RecoverNamed(ctx, idOrName, newName)
	}
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	found, ok := findRecycled(bin, idOrName)
	if !ok {
		return backend.VolumeInfo{}, fmt.Errorf("%w: the recycle bin holds no volume with id or name %q: `volume recycled` lists it",
			backend.ErrNotFound, idOrName)
	}
	v, err := g.meta.RecoverVolume(ctx, found.ID, newName)
	if errors.Is(err, backend.ErrExists) && newName == "" {
		return v, fmt.Errorf("%w: give a new name", err)
	}
	if err == nil {
		g.log.Info("volume recovered", "volume", v.Name, "id", uint64(v.ID))
	}
	return v, err
}

func (g *Gateway) searchRecycled(ctx context.Context, idOrName string) ([]backend.VolumeInfo, error) {
	if g.traits.Searcher == nil {
		return g.meta.Recycled(ctx)
	}
	return g.traits.Searcher.SearchRecycled(ctx, idOrName)
}

// findRecycled searches the recycle bin, which is in order of removal.
func findRecycled(bin []backend.VolumeInfo, idOrName string) (found backend.VolumeInfo, ok bool) {
	id, notNumber := strconv.ParseUint(idOrName, 10, 64)
	for _, v := range bin {
		if notNumber == nil && uint64(v.ID) == id {
			return v, true
		}
		if v.Name == idOrName {
			found, ok = v, true
		}
	}
	return found, ok
}

// Usage returns the bytes of disk that a volume's chunks take.
func (g *Gateway) Usage(ctx context.Context, name string) (int64, error) {
	v, err := g.meta.Volume(ctx, name)
	if err != nil {
		return 0, err
	}
	return g.UsageByID(ctx, v.ID)
}

// UsageByID is Usage for a volume that may be in the recycle bin.
func (g *Gateway) UsageByID(ctx context.Context, id backend.VolumeID) (int64, error) {
	segments, err := g.meta.Segments(ctx, id)
	if err != nil {
		return 0, err
	}
	return g.usageOf(ctx, segments)
}

func (g *Gateway) usageOf(ctx context.Context, segments []backend.Segment) (total int64, err error) {
	err = inBatches(ctx, segments, func(batch []backend.ChunkRef) error {
		used, err := g.chunks.Usage(ctx, batch)
		total += used
		return err
	})
	if err != nil {
		return 0, err
	}
	return total, nil
}
