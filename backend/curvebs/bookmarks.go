package curvebs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
)

var _ backend.Bookmarks = (*meta)(nil)

// snapshot is a named pin, or the bookmark that remains after its pin was deleted.
type snapshot struct {
	SN      uint64    `json:"sn"`
	Name    string    `json:"name"`
	Created time.Time `json:"created"`
	Size    int64     `json:"size"`
	// Loose is set if Curve's client had the volume open when the pin was made. That client keeps writing with the
	// pin's sn while it cannot reach an MDS, so chunks with this sn may have changed since.
	Loose    bool `json:"loose,omitempty"`
	Bookmark bool `json:"bookmark,omitempty"`
}

func (c *Cluster) infoOf(f *file, s snapshot) backend.VolumeInfo {
	return backend.VolumeInfo{ID: f.id.At(uint32(s.SN)), Name: f.name() + "@" + s.Name, Size: s.Size, Geometry: f.geometry, QoS: c.limitsOf(f.id, f.limits.Load()),
		State: backend.VolumeSnapshot, CreatedAt: s.Created, Bookmark: s.Bookmark}
}

func (n notes) find(is func(snapshot) bool) *snapshot {
	if i := slices.IndexFunc(n.Snapshots, is); i >= 0 {
		return &n.Snapshots[i]
	}
	return nil
}

// named, at and pinned return nil if there is no such snapshot.
func (n notes) named(name string) *snapshot {
	return n.find(func(s snapshot) bool { return s.Name == name })
}
func (n notes) at(sn uint32) *snapshot {
	return n.find(func(s snapshot) bool { return s.SN == uint64(sn) })
}
func (n notes) pinned() *snapshot { return n.find(func(s snapshot) bool { return !s.Bookmark }) }

// lookUpSnapshot returns the snapshot VOLUME@SNAPSHOT and its volume, or ErrNotFound.
func (m *meta) lookUpSnapshot(ctx context.Context, name string) (*file, snapshot, error) {
	volume, label, _ := backend.SplitSnapshot(name)
	f, _, err := m.lookUpName(ctx, volume)
	if err = cmp.Or(err, m.readRecords(ctx)); err != nil {
		return nil, snapshot{}, err
	}
	s := m.notesOf(f.id).named(label)
	if s == nil {
		return nil, snapshot{}, fmt.Errorf("%w: volume %q has no snapshot %.200q: see `volume snapshot list`", backend.ErrNotFound, f.name(), label)
	}
	return f, *s, nil
}

// IsSnapshot implements backend.Bookmarks.
func (m *meta) IsSnapshot(name string) bool {
	volume, label, is := backend.SplitSnapshot(name)
	return is && slices.ContainsFunc(m.notes.all(), func(n notes) bool { return n.Path == "/"+volume && n.named(label) != nil })
}

// ListSnapshots implements backend.Snapshots.
func (m *meta) ListSnapshots(ctx context.Context, volume string) (all []backend.VolumeInfo, err error) {
	if err := m.readRecords(ctx); err != nil {
		return nil, err
	}
	var files []*file
	if volume != "" {
		f, _, err := m.lookUpName(ctx, volume)
		if err != nil {
			return nil, err
		}
		files = append(files, f)
	}
	for _, n := range m.notes.all() {
		if volume != "" || len(n.Snapshots) == 0 {
			continue
		}
		if f, err := m.fileOf(ctx, n.ID); err == nil {
			files = append(files, f)
		} else if isUnanswered(err) {
			return nil, err
		}
	}
	slices.SortFunc(files, func(a, b *file) int { return strings.Compare(a.name(), b.name()) })
	for _, f := range files {
		for _, s := range m.notesOf(f.id).Snapshots {
			all = append(all, m.infoOf(f, s))
		}
	}
	return all, nil
}

// openSnapshot is OpenVolume for a snapshot.
func (m *meta) openSnapshot(ctx context.Context, name string) (backend.Lease, error) {
	f, s, err := m.lookUpSnapshot(ctx, name)
	if err != nil {
		return backend.Lease{}, err
	}
	if s.Bookmark {
		return backend.Lease{}, fmt.Errorf("snapshot %q: %w", name, backend.ErrBookmark)
	}
	f.viewAt(uint32(s.SN)).opens.Add(1)
	return backend.Lease{Volume: m.infoOf(f, s), Session: 1}, nil
}

// closeSnapshot is CloseVolume for a snapshot.
func (m *meta) closeSnapshot(id backend.VolumeID) error {
	f, err := m.files.get(id)
	if _, sn := id.Split(); err == nil {
		f.viewAt(sn).opens.Add(-1)
	}
	return err
}

// watchSnapshot fills in the update for a reader of a snapshot.
func (m *meta) watchSnapshot(u *backend.VolumeUpdate) error {
	id, sn := u.Volume.ID.Split()
	f, err := m.files.get(id)
	s := m.notesOf(id).at(sn)
	u.Lost = err != nil || s == nil || s.Bookmark
	if !u.Lost {
		u.Volume = m.infoOf(f, *s)
	}
	return nil
}

// RemoveSnapshot implements backend.Snapshots. Only readers at this gateway prevent the removal. Readers at other
// gateways get errors afterwards.
func (m *meta) RemoveSnapshot(ctx context.Context, name string) (backend.VolumeInfo, error) {
	f, s, err := m.lookUpSnapshot(ctx, name)
	if volume, is := strings.CutSuffix(name, "@"+strayName); is && errors.Is(err, backend.ErrNotFound) {
		return m.removeStray(ctx, volume)
	} else if err != nil {
		return backend.VolumeInfo{}, err
	}
	info := m.infoOf(f, s)
	if m.mirrorOf(f.id).Pins(info.ID, pairing.SnapshotOf(info)) {
		return info, fmt.Errorf("remove snapshot %q: %w: the mirror needs it until its next round; `volume mirror rm` ends the mirror", info.Name, backend.ErrBusy)
	}
	if err = m.unpin(ctx, f, s, false); err == nil {
		m.deleteMarks(ctx, f.id, s.SN)
	}
	return info, err
}

// strayName is the name under which a user can remove a snapshot that is at the MDS but not in the records, such as the
// pin of a gateway that has lost its records.
const strayName = "stray"

// removeStray deletes a volume's unrecorded snapshot at the MDS, unless it appears to be in use.
func (m *meta) removeStray(ctx context.Context, volume string) (info backend.VolumeInfo, _ error) {
	f, _, err := m.lookUpName(ctx, volume)
	if err != nil {
		return info, err
	}
	found, _, err := m.snapshotAtMDS(ctx, f)
	if err != nil || found == nil {
		return info, cmp.Or(err, fmt.Errorf("%w: volume %q has no snapshot at the MDS", backend.ErrNotFound, f.name()))
	}
	p := pin{SN: found.GetSn(), Made: true}
	listed, err := m.entriesOf(ctx, f)
	if err == nil && (slices.Contains(listed, guard) || m.serverHasAdopted(ctx, f, p)) {
		err = fmt.Errorf("%w: Curve's snapshot server uses the snapshot of volume %q, or a gateway has within the last 50 seconds", backend.ErrBusy, f.name())
	}
	if err != nil {
		return info, err
	}
	return m.infoOf(f, snapshot{SN: p.SN, Name: strayName, Created: createdAt(found), Size: int64(found.GetLength())}), m.deletePin(ctx, f, p)
}

// MakeBookmark implements backend.Bookmarks.
func (m *meta) MakeBookmark(ctx context.Context, name string) error {
	f, s, err := m.lookUpSnapshot(ctx, name)
	if err != nil || s.Bookmark {
		return err
	}
	if err := m.saveMarks(ctx, f, s); err != nil {
		return fmt.Errorf("snapshot %q: %w", name, err)
	}
	return m.unpin(ctx, f, s, true)
}

// unpinTimeout is how long the removal of a snapshot waits for the MDS to delete the pin. The deletion then continues
// in the background.
const unpinTimeout = 3 * time.Second

// unpin deletes the pin of a snapshot. It removes the snapshot from the notes or, if bookmark is set, turns it into a
// bookmark.
func (m *meta) unpin(ctx context.Context, f *file, s snapshot, bookmark bool) error {
	if !s.Bookmark && f.viewAt(uint32(s.SN)).opens.Load() > 0 {
		return fmt.Errorf("%w: a client has the snapshot %s@%s open", backend.ErrBusy, f.name(), s.Name)
	}
	var dropped *pin
	err := m.editNotes(ctx, f, func(n *notes) error {
		dropped = nil
		if n.Pin != nil && n.Pin.SN == s.SN {
			n.Pin.State, dropped = pinDeleting, n.Pin
		}
		if found := n.at(uint32(s.SN)); found != nil && bookmark {
			found.Bookmark = true
			return nil
		}
		n.Snapshots = slices.DeleteFunc(n.Snapshots, func(other snapshot) bool { return other.SN == s.SN })
		return nil
	})
	if errors.Is(err, backend.ErrNoSpace) && dropped != nil && !bookmark { // maintainPins updates the notes once there is space
		err = nil
	}
	f.views.Delete(uint32(s.SN))
	if err != nil || dropped == nil {
		return err
	}
	deleted := make(chan struct{})
	m.life.start(func() {
		defer close(deleted)
		f.pinning.Lock()
		defer f.pinning.Unlock()
		_ = m.deletePin(m.life.ctx, f, *dropped) // maintainPins tries again
	})
	select {
	case <-deleted:
	case <-time.After(unpinTimeout):
	case <-ctx.Done():
	}
	return nil
}

// forgetSnapshots deletes the bookmarks of a volume that was removed.
func (c *Cluster) forgetSnapshots(ctx context.Context, f *file) {
	for _, s := range c.notesOf(f.id).Snapshots {
		c.deleteMarks(ctx, f.id, s.SN)
	}
	c.tryEditNotes(ctx, f, func(n *notes) { n.Snapshots, n.Pin, n.Locked = nil, nil, 0 })
}

// checkUnpinned refuses to remove or rename a volume that has a pin or a mirror.
func (m *meta) checkUnpinned(ctx context.Context, f *file) error {
	m.tryReadRecords(ctx)
	if m.mirrorOf(f.id).ID != "" {
		return fmt.Errorf("%w: volume %q has a mirror: end it with `volume mirror rm` first", backend.ErrBusy, f.name())
	}
	if s := m.notesOf(f.id).pinned(); s != nil {
		return fmt.Errorf("%w: CurveBS keeps volume %q as it is while it has the snapshot %s: wait for its transfer, or remove it with `volume snapshot rm`",
			backend.ErrBusy, f.name(), s.Name)
	}
	return nil
}

// MarkRollback implements backend.Snapshots.
func (m *meta) MarkRollback(context.Context, backend.VolumeID, backend.Epoch, bool) error {
	return fmt.Errorf("%w: on CurveBS only the snapshot server rolls a volume back", backend.ErrNotSupported)
}
