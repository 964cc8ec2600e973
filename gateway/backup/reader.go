package backup

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"reflect"
	"slices"
	"sync/atomic"

	"golang.org/x/sync/singleflight"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/backup/repository"
	"github.com/opencurve/curve-nbd/internal/onset"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/volume"
)

// Readers reads backups for the volumes that are restored lazily.
type Readers struct {
	meta    backend.Meta
	log     *slog.Logger
	outages onset.Board[string, problem.Problem] // by volume
}

// NewReaders does no IO.
func NewReaders(meta backend.Meta, log *slog.Logger) *Readers {
	return &Readers{meta: meta, log: log}
}

// Open is for gateway.Options.Backup.
func (all *Readers) Open(v backend.VolumeInfo) volume.Backup {
	r := &reader{Readers: all, volume: v}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	return r
}

// Troubles names the volumes whose reads wait for a backup.
func (all *Readers) Troubles() (found []backend.Trouble) {
	outages := all.outages.All()
	for _, name := range slices.Sorted(maps.Keys(outages)) {
		found = append(found, backend.TroubleOf(outages[name].Cause, outages[name].Since))
	}
	return found
}

func (all *Readers) noteOutage(v backend.VolumeInfo, err error) {
	p := problem.New(problem.SourceAway, problem.Volume.Named(v.Name), "reads of %s wait for the backup %s: %v", v.Name, v.SourceName, err).
		Explained("", "bring the backup place back, or correct its target; if it is lost, see `curve-nbd backup abandon --help`")
	if all.outages.Fail(p.Kind, v.Name, p) {
		all.log.Warn("reads wait for a backup", "volume", v.Name, "backup", v.SourceName, "error", err)
	}
}

// reader is a volume.Backup. It connects at its first use, so a volume can be opened while its backup is unreachable.
//
// A read fails only if the backup place answers and lacks the data. After any other error, such as wrong credentials or
// an unmounted disk, clients wait for an operator to repair it.
type reader struct {
	*Readers
	volume backend.VolumeInfo
	ctx    context.Context // of connect, which serves many requests
	cancel context.CancelFunc

	connecting singleflight.Group
	now        atomic.Pointer[connection]
}

type connection struct {
	origin origin
	repo   *repository.Repository
	image  *repository.Image
}

func (r *reader) Read(ctx context.Context, data []byte, off int64) error {
	return r.use(ctx, func(image *repository.Image) error { return image.Read(ctx, data, off) })
}

func (r *reader) Extents(ctx context.Context, off, length int64, maxExtents int) (found []backend.Extent, err error) {
	err = r.use(ctx, func(image *repository.Image) (err error) {
		found, err = image.Extents(ctx, off, length, maxExtents)
		return err
	})
	return found, err
}

func (r *reader) Empty(off, end int64) bool {
	c := r.now.Load()
	return c != nil && c.image.Empty(off, end)
}

func (r *reader) Close() {
	r.cancel()
	r.replace(nil)
}

func (r *reader) replace(next *connection) {
	if old := r.now.Swap(next); old != nil {
		old.repo.Close()
	}
}

// use makes a call. If that fails, it checks the connection, and makes it once more.
func (r *reader) use(ctx context.Context, call func(*repository.Image) error) error {
	if c := r.now.Load(); c != nil && call(c.image) == nil {
		return nil
	}
	var err error
	select {
	case got := <-r.connecting.DoChan("", func() (any, error) { return r.connect() }):
		err = got.Err
		if err == nil {
			err = lostOrAway(call(got.Val.(*connection).image))
		}
	case <-ctx.Done():
		err = away(ctx.Err())
	}
	if errors.Is(err, backend.ErrUnreachable) && ctx.Err() == nil {
		r.noteOutage(r.volume, err)
	}
	return err
}

// connect returns a connection to the backup place that the metadata name now, after checking that it answers.
func (r *reader) connect() (*connection, error) {
	old := r.now.Load()
	o, err := originOf(r.ctx, r.meta, r.volume.ID)
	if err != nil && old == nil {
		return nil, away(err)
	}
	if err != nil { // reads need no MDS
		o = old.origin
	}
	repo, err := o.From.open(r.ctx, false)
	if err != nil {
		return nil, away(fmt.Errorf("%s: %w", o.From.URL, err))
	}
	if old != nil && reflect.DeepEqual(o, old.origin) {
		repo.Close()
		return old, nil
	}
	m, err := repo.Manifest(r.ctx, o.Ref)
	if err != nil {
		repo.Close()
		return nil, lostOrAway(err)
	}
	c := &connection{o, repo, repo.Image(m)}
	r.replace(c)
	return c, nil
}

func away(err error) error { return fmt.Errorf("the backup is %w: %v", backend.ErrUnreachable, err) }

// lostOrAway classifies an error from a backup place that could be opened: ErrChecksum if the data is lost, and
// otherwise ErrUnreachable.
func lostOrAway(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, backend.ErrChecksum) || errors.Is(err, backend.ErrNotFound):
		return fmt.Errorf("%w: the backup has lost this data: %v", backend.ErrChecksum, err)
	}
	return away(err)
}
