package lazyimport

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// Start makes a volume that reads from the export at uri, and starts the task that copies it. A size or block size of
// 0 is taken from the export. If the volume exists and its import is unfinished, only the name of spec counts, and
// the import goes on from uri, which must have the same disk unless acceptChanged is set.
func (s *Service) Start(ctx context.Context, uri string, spec backend.VolumeSpec, acceptChanged bool) (t task.Task, _ error) {
	if traits := s.gateway.Traits(); traits.Clones == nil || traits.Layers == nil {
		return t, fmt.Errorf("%w: a lazy import goes into a data directory or a cluster of curve-nbd, not into CurveBS or memory: use a gateway of such a store, or leave --lazy out", backend.ErrNotSupported)
	}
	target, err := ParseURI(uri)
	if err == nil {
		err = cmp.Or(store.CheckQoS(spec.QoS), s.tasks.CheckFree(ctx, "name "+strings.TrimPrefix(spec.Name, "/")))
	}
	if err != nil {
		return t, err
	}
	o := origin{Format: originFormat, URI: URI(target)}
	if IsLocal(target) {
		o.Host = s.sources.host
	}
	v, err := s.gateway.Volume(ctx, spec.Name)
	switch {
	case errors.Is(err, backend.ErrNotFound):
		v, err = s.create(ctx, spec, o)
	case v.Importing():
		err = s.resume(ctx, v, o, acceptChanged)
	case err == nil:
		err = fmt.Errorf("%w: volume %s, which has no unfinished import: give a new name", backend.ErrExists, v.Name)
	}
	if err != nil {
		return t, err
	}
	s.sources.log.Info("volume reads from an NBD export until it is imported", "volume", v.Name, "source", o.URI)
	if t, err = s.replaceTask(ctx, v, o); err != nil {
		err = fmt.Errorf("%s can be used, but no task copies it, so repeat the command: %w", v.Name, err)
	}
	return t, err
}

func (s *Service) create(ctx context.Context, spec backend.VolumeSpec, o origin) (v backend.VolumeInfo, err error) {
	var head []byte
	err = s.probe(ctx, o.URI, func(ctx context.Context, c *connection) (err error) {
		if o.Fingerprint, err = takeFingerprint(ctx, c); err == nil {
			head, err = c.read(ctx, 0, min(c.size, 2*blockSize))
		}
		return err
	})
	if err != nil {
		return v, err
	}
	o.Size = o.Fingerprint.Size
	spec.Size, spec.Geometry.BlockSize = cmp.Or(spec.Size, o.Size), cmp.Or(spec.Geometry.BlockSize, sectorSize(head))
	if spec.Size < o.Size {
		return v, fmt.Errorf("%w: --size is %d bytes, and the source has %d: give at least that", backend.ErrInvalid, spec.Size, o.Size)
	}
	// A second connection detects a server that exits with its first client, and may detect a source that is still
	// being written.
	if err := s.probe(ctx, o.URI, o.Fingerprint.check); errors.As(err, new(*changedError)) {
		return v, fmt.Errorf("%w: the source is changing: %v; stop whatever writes to it", backend.ErrBusy, err)
	} else if err != nil {
		return v, fmt.Errorf("the source has served only one connection, as qemu-nbd does without --persistent: %w", err)
	}
	data, err := json.Marshal(o)
	if err != nil {
		return v, err
	}
	if v, err = s.gateway.CloneBackup(ctx, spec, o.URI, data); err != nil || spec.QoS == (backend.QoS{}) {
		return v, err
	}
	if _, err := s.gateway.SetQoS(ctx, v.Name, spec.QoS); err != nil {
		return v, fmt.Errorf("%s can be used, but has neither limits nor a task, so use `volume set` and repeat the command: %w", v.Name, err)
	}
	return v, nil
}

// sectorSize is 4096 for a disk that begins with a GPT for such sectors, and otherwise 512.
func sectorSize(head []byte) int64 {
	gptAt := func(off int) bool { return len(head) > off && bytes.HasPrefix(head[off:], []byte("EFI PART")) }
	if gptAt(4096) && !gptAt(512) {
		return 4096
	}
	return 512
}

// resume gives an unfinished import the address in next, if that leads to its disk.
func (s *Service) resume(ctx context.Context, v backend.VolumeInfo, next origin, acceptChanged bool) error {
	from, release := s.sources.acquire(v)
	defer release()
	old, err := loadOrigin(ctx, s.sources.meta, v.ID)
	if err != nil && !(acceptChanged && errors.Is(err, errNoOrigin)) {
		return err
	}
	// If nothing has changed, the clients of the volume keep their connection.
	if next.URI == old.URI && next.Host == old.Host && from.use(ctx, old.Fingerprint.check) == nil {
		return nil
	}
	reconnect, err := from.suspend(ctx)
	if err != nil {
		return err
	}
	defer reconnect()
	err = s.probe(ctx, next.URI, func(ctx context.Context, c *connection) (err error) {
		next.Fingerprint = old.Fingerprint
		if !acceptChanged {
			return old.Fingerprint.check(ctx, c)
		}
		next.Fingerprint, err = takeFingerprint(ctx, c)
		return err
	})
	if errors.As(err, new(*changedError)) {
		return fmt.Errorf("%w: volume %s, whose import began with another disk than this source: %v; name the original disk or a new volume, or add --accept-changed to take the rest from this one", backend.ErrExists, v.Name, err)
	} else if err != nil {
		return err
	}
	next.Size = cmp.Or(old.Size, min(next.Fingerprint.Size, v.Size))
	if next.Fingerprint.Size < next.Size {
		return fmt.Errorf("%w: the source has %d bytes, and the import needs %d: name the original disk", backend.ErrInvalid, next.Fingerprint.Size, next.Size)
	}
	_, err = records.Update(ctx, s.sources.meta, backend.BackupRecord(v.ID), func(r backend.Record) ([]byte, error) {
		if r.Version == 0 && old.Size > 0 {
			return nil, fmt.Errorf("%w: volume %s, whose import has just ended", backend.ErrExists, v.Name)
		}
		now, _ := decodeOrigin(r.Data) // Without a record, the copy begins again.
		next.Copied = now.Copied
		return json.Marshal(next)
	})
	return err
}

// probe runs look on a separate connection, for a command whose user is waiting. It returns a *changedError unwrapped.
func (s *Service) probe(ctx context.Context, uri string, look func(context.Context, *connection) error) error {
	ownStore, err := s.sources.meta.ClusterID(ctx)
	if err != nil {
		return err
	}
	c, err := s.sources.dial.connect(ctx, uri)
	if err != nil {
		return explain(uri, err)
	}
	defer c.close()
	// Reads that wait for their own gateway could hold all the buffers that their answers need.
	if strings.HasPrefix(c.about.Identity, ownStore+"/") {
		return fmt.Errorf("%w: the source is a volume of the same store: `volume clone` copies it at once, and `volume flatten` makes the copy independent", backend.ErrInvalid)
	}
	if err := look(ctx, c); err != nil {
		return explain(uri, err)
	}
	return nil
}

// explain adds advice to the error of a probe, and the class that selects the exit code.
func explain(uri string, err error) error {
	switch {
	case errors.As(err, new(*changedError)):
		return err
	case errors.As(err, new(*client.OptionError)):
		return fmt.Errorf("the source %s refuses the gateway: %w; check the name of the export, and whether it needs nbds:// or a permission", uri, err)
	case isRefusal(err):
		return fmt.Errorf("%w: %v; see the log of its server", errUnreadable, err)
	case errors.Is(err, backend.ErrInvalid):
		return fmt.Errorf("the source %s: %w", uri, err)
	}
	return fmt.Errorf("the source %s is %w: %v; it must run, and the gateway must be able to connect to it", uri, backend.ErrUnreachable, err)
}
