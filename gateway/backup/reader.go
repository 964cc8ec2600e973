package backup

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"
	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/backup/repository"
	"github.com/opencurve/curve-nbd/volume"
)

// Readers returns what gateway.Options.Backup needs.
func Readers(meta backend.Meta, log *slog.Logger) func(backend.VolumeInfo) volume.Backup {
	return func(v backend.VolumeInfo) volume.Backup {
		r := &reader{meta: meta, id: v.ID, log: log.With("volume", v.Name, "backup", v.SourceName), complain: rate.Sometimes{Interval: time.Minute}}
		r.ctx, r.cancel = context.WithCancel(context.Background())
		return r
	}
}

// reader is a volume.Backup. It connects at its first use, so a volume opens while its backup is away.
//
// Only a place that answers, and lacks the data, fails a read. All else may be mended while clients wait: wrong
// credentials, a disk that is not mounted.
type reader struct {
	meta     backend.Meta
	id       backend.VolumeID
	log      *slog.Logger
	complain rate.Sometimes
	ctx      context.Context // of connect, which serves many requests
	cancel   context.CancelFunc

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
		if err = got.Err; err == nil {
			err = lostOrAway(call(got.Val.(*connection).image))
		}
	case <-ctx.Done():
		err = away(ctx.Err())
	}
	if errors.Is(err, backend.ErrUnreachable) && ctx.Err() == nil {
		r.complain.Do(func() { r.log.Warn("reads wait for a backup", "error", err) })
	}
	return err
}

// connect returns a connection to the place that the metadata name now, which has just answered.
func (r *reader) connect() (*connection, error) {
	old := r.now.Load()
	o, err := originOf(r.ctx, r.meta, r.id)
	if err != nil && old == nil {
		return nil, away(err)
	}
	if err != nil { // reads need no MDS
		o = old.origin
	}
	repo, err := o.From.open(r.ctx, false)
	if err != nil {
		return nil, away(err)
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

// lostOrAway classifies the error of a place that is there.
func lostOrAway(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, backend.ErrChecksum) || errors.Is(err, backend.ErrNotFound):
		return fmt.Errorf("%w: the backup has lost this data: %v", backend.ErrChecksum, err)
	}
	return away(err)
}
