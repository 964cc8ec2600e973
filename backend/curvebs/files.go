package curvebs

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// maxNameSize bounds a name with its directories, in bytes. NBD allows no longer names of exports.
const maxNameSize = 4096

// defaultBlockSize is the block size of a cluster that does not state one.
const defaultBlockSize = 4096

// pathOf returns the path in CurveBS of a volume or directory, or ErrInvalid. A name need not be UTF-8.
func pathOf(name string) (string, error) {
	clean := strings.TrimPrefix(name, "/")
	if len(clean) > maxNameSize {
		return "", fmt.Errorf("%w: a name of %d bytes is too long: at most %d", backend.ErrInvalid, len(clean), maxNameSize)
	}
	if strings.HasPrefix(clean, "cbd:") && strings.Contains(clean, "//") {
		return "", fmt.Errorf("%w: name %.200q: only map and unmap take Curve's spelling; for cbd:pool//alice/db_alice_ write alice/db", backend.ErrInvalid, name)
	}
	for element := range strings.SplitSeq(clean, "/") {
		if element == "" || element == "." || element == ".." || strings.ContainsRune(element, 0) {
			return "", fmt.Errorf(`%w: name %.200q: write names with single '/' between them, without "." or ".." and without NUL`, backend.ErrInvalid, name)
		}
	}
	if strings.HasPrefix("/"+clean+"/", curvepb.RecycleBin+"/") {
		return "", fmt.Errorf("%w: %.200q is in the recycle bin of CurveBS: recover the volume, or choose another name", backend.ErrInvalid, name)
	}
	return "/" + clean, nil
}

// file is a volume that this client has seen. Package backend names volumes by id, and CurveBS by path.
type file struct {
	id       backend.VolumeID
	geometry backend.Geometry
	path     atomic.Pointer[string]
	// limits are the volume's limits as the MDS last reported them.
	limits atomic.Pointer[curvepb.Limits]
	// source is nil unless the volume is a lazy clone, and its segments have been asked for.
	source atomic.Pointer[cloneSource]
	// sourceName is the snapshot that a lazy clone was made of, once the snapshot server has named it.
	sourceName atomic.Pointer[string]
	// session is the newest open of this client, nil for none.
	session atomic.Pointer[session]
	// opening is held while the volume is being opened or closed.
	opening waits.Mutex
	// asking is held while a segment is asked for. The MDS locks the volume for that, so a second call would only
	// occupy one of its threads.
	asking *semaphore.Weighted
	// checked has a checkedSegment for each backend.SegmentIndex that was compared with the MDS; see checkSegment.
	checked sync.Map
	// unplaced records why the MDS refuses to allocate segments, while it does.
	unplaced refusal
	fills    fills
	// views has a *view for the sn of each snapshot that was used.
	views sync.Map
	// pinning is held while this client makes, maintains or deletes the volume's pin.
	pinning waits.Mutex
	// renumbered is when renumber last raised the volume's sn, or nil if it has not since the last snapshot.
	renumbered atomic.Pointer[time.Time]
}

func (f *file) name() string { return strings.TrimPrefix(*f.path.Load(), "/") }

// fileTable has the volumes that this client has seen.
type fileTable struct {
	mu   sync.RWMutex // guards byID
	byID map[backend.VolumeID]*file
}

func newFileTable() *fileTable { return &fileTable{byID: make(map[backend.VolumeID]*file)} }

// note remembers the path of a volume.
func (t *fileTable) note(path string, described *curvepb.File) *file {
	id := backend.VolumeID(described.GetId())
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.byID[id]
	if f == nil {
		f = &file{id: id, geometry: geometryOf(described), asking: semaphore.NewWeighted(1)}
		t.byID[id] = f
	}
	f.path.Store(&path)
	f.limits.Store(described.GetLimits())
	if described.GetState() != curvepb.StateLazyClone {
		f.source.Store(nil)
	}
	return f
}

// get returns a volume that was passed to note, given its id or that of one of its snapshots. Otherwise it returns
// ErrNotFound.
func (t *fileTable) get(id backend.VolumeID) (*file, error) {
	id, _ = id.Split()
	t.mu.RLock()
	defer t.mu.RUnlock()
	if f := t.byID[id]; f != nil {
		return f, nil
	}
	return nil, fmt.Errorf("%w: this client of CurveBS has not seen %v", backend.ErrNotFound, id)
}

func (t *fileTable) forget(id backend.VolumeID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.byID, id)
}

// all returns the volumes by id.
func (t *fileTable) all() (files []*file) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	for _, id := range slices.Sorted(maps.Keys(t.byID)) {
		files = append(files, t.byID[id])
	}
	return files
}

func geometryOf(f *curvepb.File) backend.Geometry {
	g := backend.Geometry{BlockSize: int64(f.GetBlockSize()), ChunkSize: int64(f.GetChunkSize()), SegmentSize: int64(f.GetSegmentSize())}
	g.BlockSize = cmp.Or(g.BlockSize, defaultBlockSize)
	if f.GetStripeCount() > 1 && f.GetStripeUnit() > 0 {
		g.StripeUnit, g.StripeCount = int64(f.GetStripeUnit()), int64(f.GetStripeCount())
	}
	return g
}

// checkUsable returns why the data of a volume cannot be used, or nil.
func checkUsable(name string, f *curvepb.File) error {
	g := geometryOf(f)
	switch err := g.Validate(); {
	case err != nil:
		return fmt.Errorf("%w: volume %q has a geometry that curve-nbd cannot use, so only Curve's own client can read it: %v", backend.ErrNotSupported, name, err)
	case f.GetType() == curvepb.TypeLocalClone, len(f.GetLocalSources()) > 0:
		return fmt.Errorf("%w: volume %q is a clone of CurveBS 1.5, which curve-nbd cannot read: flatten it with Curve's tools", backend.ErrNotSupported, name)
	case f.GetState() > curvepb.StateHasClones, f.GetFormat() > localSnapshotFormat:
		return fmt.Errorf("%w: volume %q has state %d and format %d, which curve-nbd does not know: use Curve's own client",
			backend.ErrNotSupported, name, f.GetState(), f.GetFormat())
	case f.GetLength()/uint64(g.ChunkSize) > maxChunks:
		return fmt.Errorf("%w: volume %q has more than %d chunks", backend.ErrNotSupported, name, maxChunks)
	case f.GetState() == curvepb.StateCloning:
		return fmt.Errorf("%w: CurveBS is still making the clone %q: try again when its task has ended", backend.ErrBusy, name)
	}
	return nil
}

// localSnapshotFormat is the format of the volumes that release 1.5 creates. Their writes must list the volume's
// snapshots, or they change those.
const localSnapshotFormat = 2

var errLocalSnapshots = fmt.Errorf("%w: curve-nbd cannot write the format of CurveBS 1.5 for local snapshots: "+
	"use Curve's own client, or move the data with `volume copy`", backend.ErrNotSupported)

// checkWritable returns why a volume that can be read must not be written, or nil.
func checkWritable(f *curvepb.File) error {
	if f.GetFormat() >= localSnapshotFormat || len(f.GetLocalSnapshots()) > 0 || f.GetReadOnly() {
		return errLocalSnapshots
	}
	return nil
}

func isVolume(f *curvepb.File) bool {
	return f.GetType() == curvepb.TypeVolume || f.GetType() == curvepb.TypeLocalClone
}

var errDirectory = fmt.Errorf("%w: it is a directory, which only Curve's tools remove or rename", backend.ErrNotFound)

// lookUp asks the MDS for the volume at a path. It returns ErrNotFound if there is none.
func (c *Cluster) lookUp(ctx context.Context, path string) (*file, *curvepb.File, error) {
	var answer curvepb.FileResponse
	err := c.mds.call(ctx, curvepb.GetFileInfo, &curvepb.FileRequest{Path: &path}, &answer)
	if statusOf(err) == curvepb.NotDirectory {
		err = c.mds.statusError(curvepb.NotFound)
	} else if err == nil && !isVolume(answer.GetFile()) {
		err = errDirectory
	}
	if statusOf(err) == curvepb.NotFound && strings.Contains(path, "@") {
		err = fmt.Errorf("%w, and no such snapshot that can be read: see `volume snapshot list`; those of the snapshot server need a `volume clone`", err)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("volume %.200q: %w", path[1:], err)
	}
	return c.files.note(path, answer.File), answer.File, nil
}

// lookUpName is lookUp for a name of package backend.
func (c *Cluster) lookUpName(ctx context.Context, name string) (*file, *curvepb.File, error) {
	path, err := pathOf(name)
	if err != nil {
		return nil, nil, err
	}
	return c.lookUp(ctx, path)
}

// lookUpAgain asks the MDS for a volume that was seen before. It returns ErrNotFound if the volume is gone, also if
// another volume has its name now.
func (c *Cluster) lookUpAgain(ctx context.Context, f *file) (*curvepb.File, error) {
	now, described, err := c.lookUp(ctx, *f.path.Load())
	if err == nil && now.id != f.id {
		return nil, fmt.Errorf("%w: volume %q was removed or renamed, and another volume has its name", backend.ErrNotFound, f.name())
	}
	return described, err
}

func createdAt(f *curvepb.File) time.Time { return time.UnixMicro(int64(f.GetCreated())) }

// info describes a volume, without its owner.
func (c *Cluster) info(path string, f *curvepb.File) backend.VolumeInfo {
	info := backend.VolumeInfo{
		ID:        backend.VolumeID(f.GetId()),
		Name:      strings.TrimPrefix(path, "/"),
		Size:      int64(min(f.GetLength(), backend.MaxVolumeSize)),
		Geometry:  geometryOf(f),
		State:     backend.VolumeActive,
		Epoch:     backend.Epoch(f.GetEpoch()),
		CreatedAt: createdAt(f),
		Cloned:    f.GetState() == curvepb.StateLazyClone || f.GetState() == curvepb.StateFlattened,
	}
	if f.GetState() == curvepb.StateLazyClone {
		info.SourceName = cmp.Or(strings.TrimPrefix(f.GetCloneSource(), "/"), unknownSnapshot)
	}
	info.QoS = c.limitsOf(info.ID, f.GetLimits())
	info.Mirror = c.mirrorOf(info.ID).ID
	if c.isDemoted(info.ID) {
		info.State = backend.VolumeSecondary
	}
	return info
}
