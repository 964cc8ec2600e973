// Package vhosttable keeps the vhost-user sockets of a gateway, and answers the commands about them.
//
// Each socket is a record under the gateway's name. So the sockets return after a restart or a boot, on any backend
// and in a container without a disk, and no other gateway of the cluster opens them.
//
// A socket serves its volume while that has the name under which it was added, and never another volume of that name.
package vhosttable

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/vhost"
	"github.com/opencurve/curve-nbd/volume/gpt"
)

const (
	// loadTimeout bounds one attempt to read the records, and retryEvery is the time between two.
	loadTimeout = 3 * time.Second
	retryEvery  = time.Second
	// recordEvery is how often the records are checked for sockets that restored metadata lack.
	recordEvery = 5 * time.Second
	// lookupTimeout bounds the lookups of a listing, which must also work without an MDS.
	lookupTimeout = time.Second
	// cutAfter is how long a removal lets the requests of clients finish.
	cutAfter = 2 * time.Second
)

// Options of Open. All are required, except for ReadOnly and Name.
type Options struct {
	Gateway *gateway.Gateway
	Server  *vhost.Server
	Meta    backend.Meta
	// Name is that of the gateway, or "" if no other gateway has its records.
	Name string
	// Dir is the absolute path of the directory for sockets without a path of their own.
	Dir string
	// ReadOnly says that the gateway refuses all writes.
	ReadOnly bool
	Log      *slog.Logger
}

// Table has the sockets. It implements controlpb.VhostServer.
type Table struct {
	controlpb.UnsafeVhostServer
	opts Options
	// changing serializes changes, which may wait for the metadata. It guards loaded and handed.
	changing waits.Mutex
	loaded   bool
	handed   []vhost.Handed

	mu sync.Mutex // guards rows
	// rows are by volume.
	rows map[string]row
}

// row is a socket. Either it listens, or it has a failure.
type row struct {
	entry
	socket  *vhost.Socket
	failure error
	since   time.Time // when the failure began; not on an onset.Board, since it must vanish with its row
}

// Open opens the sockets that the gateway has had, and resumes the connections that were handed over for them. Run
// keeps trying the sockets that fail.
func Open(ctx context.Context, o Options, handed []vhost.Handed) *Table {
	t := &Table{opts: o, rows: map[string]row{}}
	t.keep(handed)
	if err := t.restore(ctx); err != nil {
		o.Log.Warn("the vhost-user sockets are opened when the metadata answer", "error", err)
	}
	return t
}

// Run lasts until ctx ends. The sockets stay open until the server's Shutdown.
func (t *Table) Run(ctx context.Context) {
	for range waits.Ticks(ctx, retryEvery) {
		if t.restore(ctx) == nil && !slices.ContainsFunc(t.all(), func(r row) bool { return r.failure != nil }) {
			break // AddVhostSocket never adds a failed row
		}
	}
	for range waits.Ticks(ctx, recordEvery) {
		_ = t.recordMissing(ctx) // an MDS that is away is reported elsewhere
	}
}

// recordMissing stores the sockets again that restored metadata do not know. Otherwise their guests could not reconnect
// after the gateway's next start.
func (t *Table) recordMissing(ctx context.Context) error {
	rows := t.all()
	if len(rows) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, loadTimeout)
	defer cancel()
	stored, err := t.opts.Meta.Records(ctx, prefixOf(t.opts.Name))
	if err != nil {
		return err
	}
	known := map[entry]bool{}
	for _, record := range stored {
		e, _ := decode(record.Data)
		known[e] = true
	}
	return t.change(ctx, func() error {
		for _, r := range rows {
			if now, _ := t.get(r.Volume); known[r.entry] || now.entry != r.entry {
				continue
			}
			if err := t.record(ctx, r.entry); err != nil {
				return err
			}
		}
		return nil
	})
}

func (t *Table) record(ctx context.Context, e entry) error {
	data, _ := json.Marshal(e) // it has only strings and numbers
	return t.store(ctx, e.Volume, data)
}

func (t *Table) restore(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, loadTimeout)
	defer cancel()
	return t.change(ctx, func() error {
		for _, r := range t.all() {
			if r.socket != nil {
				continue
			}
			r.socket, r.failure = t.listen(r.entry)
			if r.failure != nil && r.since.IsZero() {
				r.since = time.Now()
				t.opts.Log.Error("a vhost-user socket cannot be opened", "volume", r.Volume, "error", r.failure)
			}
			t.put(r)
		}
		t.resume()
		return nil
	})
}

// change calls do when the records are loaded, and no other change is under way.
func (t *Table) change(ctx context.Context, do func() error) error {
	if !t.changing.Acquire(ctx) {
		return ctx.Err()
	}
	defer t.changing.Unlock()
	if !t.loaded {
		stored, err := t.opts.Meta.Records(ctx, prefixOf(t.opts.Name))
		if err != nil {
			return err
		}
		for _, record := range stored {
			e, err := decode(record.Data)
			if err != nil {
				t.opts.Log.Error("a vhost-user socket is left out: add it again", "volume", e.Volume, "error", err)
				continue
			}
			if err := t.bind(ctx, &e); err != nil {
				return err
			}
			t.put(row{entry: e})
		}
		t.loaded = true
	}
	return do()
}

// bind fills in the missing id of an entry, from the volume that has its name now.
func (t *Table) bind(ctx context.Context, e *entry) error {
	if e.ID != 0 {
		return nil
	}
	v, err := t.opts.Meta.Volume(ctx, e.Volume)
	if err != nil && !errors.Is(err, backend.ErrNotFound) {
		return err
	}
	e.ID = cmp.Or(v.ID, noVolume)
	_ = t.record(ctx, *e) // recordMissing tries again, and a store that is read-only must serve too
	return nil
}

// granted returns the id that the volume of an entry has now. On CurveBS, a rollback changes it.
func (t *Table) granted(ctx context.Context, e entry) backend.VolumeID {
	if !t.opts.Gateway.Traits().OtherWriters {
		return e.ID
	}
	ctx, cancel := timing.Within(ctx, t.opts.Meta, lookupTimeout)
	defer cancel()
	successors, _ := records.LoadSuccessors(ctx, t.opts.Meta) // without them, a volume that was rolled back is refused for now
	return successors.Latest(e.ID)
}

// rowOf returns the socket of a volume. One that was added for an earlier volume of its name does not count.
func (t *Table) rowOf(ctx context.Context, v backend.VolumeInfo) (row, bool) {
	r, has := t.get(v.Name)
	if !has || t.granted(ctx, r.entry) != v.ID {
		return row{}, false
	}
	return r, true
}

func (t *Table) listen(e entry) (_ *vhost.Socket, err error) {
	gid := -1
	if e.Group != "" {
		if gid, err = endpoint.GroupID(e.Group); err != nil {
			return nil, fmt.Errorf("%w: %w: create it, or name the group that QEMU runs in", backend.ErrInvalid, err)
		}
	}
	l, err := endpoint.ListenControl(e.pathIn(t.opts.Dir), gid)
	if err != nil {
		return nil, err
	}
	d := e.disk()
	d.ReadOnly = d.ReadOnly || t.opts.ReadOnly
	d.Granted = func(ctx context.Context) backend.VolumeID { return t.granted(ctx, e) }
	return t.opts.Server.Serve(l, d), nil
}

func (t *Table) put(r row) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.rows[r.Volume] = r
}

func (t *Table) get(volume string) (row, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r, has := t.rows[volume]
	return r, has
}

func (t *Table) all() []row {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.SortedFunc(maps.Values(t.rows), func(a, b row) int { return cmp.Compare(a.Volume, b.Volume) })
}

// store replaces the record of a volume, or deletes it if data is nil.
func (t *Table) store(ctx context.Context, volume string, data []byte) error {
	_, err := records.Update(ctx, t.opts.Meta, prefixOf(t.opts.Name)+hashOf(volume), func(backend.Record) ([]byte, error) { return data, nil })
	return err
}

// AddVhostSocket implements controlpb.VhostServer.
func (t *Table) AddVhostSocket(ctx context.Context, req *controlpb.VhostSocket) (*controlpb.VhostSocket, error) {
	v, err := t.opts.Gateway.Volume(ctx, req.Volume)
	if err != nil {
		return nil, err
	}
	r := row{entry: entry{
		Format: format, Volume: v.Name, ID: v.ID, Path: req.Path, Group: req.Group, Shared: req.Shared, ReadOnly: req.ReadOnly || v.State == backend.VolumeSnapshot,
		BlockSize: req.BlockBytes, Serial: req.Serial,
	}}
	if r.BlockSize == 0 {
		if r.BlockSize, err = t.defaultBlockSize(ctx, v); err != nil {
			return nil, fmt.Errorf("%w; with --block-size, the volume is not read", err)
		}
	}
	if err := r.check(); err != nil {
		return nil, err
	}
	err = t.change(ctx, func() (err error) {
		old, has := t.get(r.Volume)
		if has && t.granted(ctx, old.entry) != v.ID {
			return fmt.Errorf("%w: an earlier volume %q still has a socket: make sure that no guest waits at it, and `vhost rm` it first", backend.ErrExists, r.Volume)
		}
		r.ID = cmp.Or(old.ID, r.ID) // a rollback may have changed the id
		if has && old.entry != r.entry {
			return fmt.Errorf("%w: %q has a socket with other settings: see `vhost list`, and `vhost rm` it first", backend.ErrExists, r.Volume)
		} else if old.socket != nil {
			r = old
			return nil
		}
		if r.socket, err = t.listen(r.entry); errors.Is(err, fs.ErrPermission) {
			return fmt.Errorf("%w: the gateway's user must be able to write the socket's directory, and must be in --group", err)
		} else if err != nil {
			return err
		}
		if err := t.record(ctx, r.entry); err != nil {
			return errors.Join(err, r.socket.Close(ctx))
		}
		t.put(r)
		return nil
	})
	return t.describeWithVolume(ctx, r), err
}

// defaultBlockSize is that of the volume's socket, or else that of its GPT. Without either, it is the volume's own, except
// on CurveBS: all volumes there have blocks of 4 KiB, but ordinary images need 512.
func (t *Table) defaultBlockSize(ctx context.Context, v backend.VolumeInfo) (int64, error) {
	if r, has := t.rowOf(ctx, v); has {
		return r.BlockSize, nil
	}
	size, err := gpt.BlockSizeOf(ctx, t.opts.Gateway, v.Name)
	if t.opts.Gateway.Traits().OtherWriters {
		return cmp.Or(size, 512), err
	}
	return cmp.Or(size, v.Geometry.BlockSize), err
}

// GetVhostDisk implements controlpb.VhostServer.
func (t *Table) GetVhostDisk(ctx context.Context, req *controlpb.GetVhostDiskRequest) (disk *controlpb.VhostSocket, _ error) {
	v, err := t.opts.Gateway.Volume(ctx, req.Volume)
	if err != nil {
		return nil, err
	}
	blockSize, err := t.defaultBlockSize(ctx, v)
	if err != nil {
		return nil, err
	}
	err = t.change(ctx, func() error {
		r, has := t.rowOf(ctx, v)
		if !has {
			r.entry = entry{Volume: v.Name, ID: v.ID, BlockSize: blockSize}
		}
		disk = t.describeWithVolume(ctx, r)
		if !has {
			disk.Path = ""
		}
		return nil
	})
	return disk, err
}

// RemoveVhostSocket implements controlpb.VhostServer.
func (t *Table) RemoveVhostSocket(ctx context.Context, req *controlpb.RemoveVhostSocketRequest) (removed *controlpb.VhostSocket, err error) {
	err = t.change(ctx, func() error {
		r, has := t.get(strings.TrimPrefix(req.Volume, "/"))
		removed = t.describe(r)
		if !has {
			return fmt.Errorf("%w: %q has no vhost-user socket at this gateway: `vhost list` shows those that do", backend.ErrNotFound, req.Volume)
		} else if removed.Clients > 0 && !req.Force {
			return fmt.Errorf("%w: a virtual machine uses the socket of %q: shut it down or detach the disk, or give --force", backend.ErrBusy, r.Volume)
		}
		if err := t.store(ctx, r.Volume, nil); err != nil {
			return err
		}
		t.mu.Lock()
		delete(t.rows, r.Volume)
		t.mu.Unlock()
		if r.socket != nil {
			closing, cancel := context.WithTimeout(ctx, cutAfter)
			defer cancel()
			_ = r.socket.Close(closing) // clients whose requests take longer are cut off
		}
		return nil
	})
	return removed, err
}

// ListVhostSockets implements controlpb.VhostServer.
func (t *Table) ListVhostSockets(ctx context.Context, _ *controlpb.ListVhostSocketsRequest) (*controlpb.VhostSocketList, error) {
	list := &controlpb.VhostSocketList{}
	return list, t.change(ctx, func() error {
		ctx, cancel := timing.Within(ctx, t.opts.Meta, lookupTimeout)
		defer cancel()
		for _, r := range t.all() {
			list.Sockets = append(list.Sockets, t.describeWithVolume(ctx, r))
		}
		return nil
	})
}

// describeWithVolume adds what only the metadata know, if they answer.
func (t *Table) describeWithVolume(ctx context.Context, r row) *controlpb.VhostSocket {
	m := t.describe(r)
	v, err := t.opts.Meta.Volume(ctx, r.Volume)
	if errors.Is(err, backend.ErrNotFound) || err == nil && t.granted(ctx, r.entry) != v.ID {
		m.Problem = fmt.Sprintf("the volume %s is gone or has another name: `curve-nbd vhost rm` removes its socket", r.Volume)
	} else if cluster, unknown := t.opts.Meta.ClusterID(ctx); err == nil && unknown == nil && m.Serial == "" {
		m.Serial = vhost.DefaultSerial(gateway.IdentityOf(cluster, v.ID))
	}
	return m
}

func (t *Table) describe(r row) *controlpb.VhostSocket {
	m := &controlpb.VhostSocket{
		Volume: r.Volume, Path: r.pathIn(t.opts.Dir), Group: r.Group, ReadOnly: r.ReadOnly || t.opts.ReadOnly, BlockBytes: r.BlockSize, Serial: r.Serial,
		Shared: r.Shared,
	}
	if r.socket != nil {
		m.Clients = int64(r.socket.Clients())
	}
	if troubles := r.troubles(); len(troubles) > 0 {
		m.Problem = plain.Valid(troubles[0].AsProblem().What)
	}
	return m
}

func (r row) troubles() []backend.Trouble {
	switch {
	case r.socket != nil:
		return r.socket.Troubles()
	case r.failure == nil: // it is about to be opened
		return nil
	}
	p := problem.New(problem.VhostFailing, problem.Volume.Named(r.Volume), "the vhost-user socket of %s cannot be opened: %v", r.Volume, r.failure)
	return []backend.Trouble{backend.TroubleOf(p.Explained("its virtual machine waits, or cannot start", "mend the cause; the gateway keeps trying"), r.since)}
}

// Troubles reports the sockets that cannot be opened, and the troubles of the others' clients.
func (t *Table) Troubles() (all []backend.Trouble) {
	for _, r := range t.all() {
		all = append(all, r.troubles()...)
	}
	return all
}
