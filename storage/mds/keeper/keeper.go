package keeper

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// The files in the chunkserver's directory. replacedName is the copy from before a restore that
// nobody has accepted yet: it may know more than the backup did.
const (
	FileName     = "metadata.db"
	replacedName = "metadata-replaced.db"
	pulledName   = FileName + ".new"
)

const (
	// defaultEvery is the time between two requests for changes, and so about how far the copy lags.
	defaultEvery = time.Second
	// unwantedEvery is that time for a chunkserver that keeps no copy, or whose MDS is too old to send one.
	unwantedEvery = 5 * time.Minute
	askTimeout    = 5 * time.Second
)

// MDS is where the metadata come from: see remote.Meta.
type MDS interface {
	MetadataChanges(ctx context.Context, r *pb.GetChangesRequest) (*pb.GetChangesReply, error)
	CopyMetadata(ctx context.Context, w io.Writer) error
	MDSAddresses() []string
}

// Options of a Keeper.
type Options struct {
	// Follows, unless it is nil, returns the history that the chunkserver follows. The copy switches only to that
	// history. If two histories have the same count of restores, the keeper and the chunkserver could otherwise each
	// keep a different one, and the copy would stay old for ever.
	Follows func() string
	// Dir is the chunkserver's directory, Server its id.
	Dir    string
	Server backend.ServerID
	MDS    MDS
	// Chunkservers returns the addresses of all chunkservers.
	Chunkservers func() []string
	// Every is the time between two requests for changes. Default 1 s.
	Every time.Duration
	Log   *slog.Logger
}

// Keeper keeps a copy.
type Keeper struct {
	opts Options
	// opened is closed when Run has tried to open the existing copy.
	opened chan struct{}

	// mu guards the fields below. Only the goroutine of Run changes them, so it may read state without mu.
	mu    sync.RWMutex
	state *store.State // nil for none
	// at is when the copy was last known to be up to date. heard is when the MDS last answered.
	at, heard time.Time
}

// New returns a Keeper that does nothing before Run.
func New(o Options) *Keeper {
	if o.Every <= 0 {
		o.Every = defaultEvery
	}
	return &Keeper{opts: o, opened: make(chan struct{})}
}

func (k *Keeper) path(name string) string { return filepath.Join(k.opts.Dir, name) }

// Run keeps the copy until ctx ends.
func (k *Keeper) Run(ctx context.Context) {
	k.open()
	close(k.opened)
	defer k.close()
	for said := ""; ; {
		var wait time.Duration
		err := catchPanic(func() (err error) {
			wait, err = k.follow(ctx)
			return err
		})
		if errors.Is(err, errPanic) {
			wait = k.opts.Every
			k.abandon()
		}
		switch {
		case err == nil:
			said = ""
		case ctx.Err() == nil && err.Error() != said:
			said = err.Error()
			k.opts.Log.Warn("the copy of the metadata is not up to date", "err", err)
		}
		if !waits.Sleep(ctx, wait) {
			return
		}
	}
}

// open opens the copy on disk. A damaged one is left in place until a new one replaces it.
func (k *Keeper) open() {
	k.mu.Lock()
	defer k.mu.Unlock()
	path := k.path(FileName)
	info, err := os.Stat(path)
	if err == nil {
		k.at = info.ModTime() // of the last change
		k.state, err = store.OpenState(path)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		k.opts.Log.Warn("the copy of the metadata cannot be used, and is fetched again", "err", err)
	}
}

var errPanic = fmt.Errorf("%w: the copy of the metadata is damaged", backend.ErrChecksum)

// catchPanic returns an error if fn panics, as bbolt does on some kinds of damage. A copy that is
// damaged must not end a chunkserver.
func catchPanic(fn func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%w: %v", errPanic, p)
		}
	}()
	return fn()
}

// abandon releases a copy that cannot be closed after a panic. It is fetched again.
func (k *Keeper) abandon() {
	k.release((*store.State).Abandon, "close a damaged copy of the metadata")
}

// reopen finds out what the disk holds after an error.
func (k *Keeper) reopen() {
	k.close()
	k.open()
}

func (k *Keeper) close() {
	k.release((*store.State).Close, "close the copy of the metadata")
}

func (k *Keeper) release(end func(*store.State) error, what string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.state != nil {
		if err := end(k.state); err != nil {
			k.opts.Log.Warn(what, "err", err)
		}
		k.state = nil
	}
}

// follow brings the copy up to date, and returns when to do so again.
func (k *Keeper) follow(ctx context.Context) (wait time.Duration, err error) {
	for fetched := false; ; {
		sent := time.Now()
		is, err := k.step(ctx)
		if err != nil {
			return k.opts.Every, err
		}
		switch is {
		case upToDate:
			k.note(&k.at, sent)
			return k.opts.Every, k.state.Wipe()
		case unwanted:
			return unwantedEvery, nil
		case stale:
			if fetched {
				return k.opts.Every, fmt.Errorf("%w: it differs from that of the MDS, although it was just fetched", backend.ErrBusy)
			}
			if err := k.fetch(ctx); err != nil {
				return k.opts.Every, err
			}
			fetched = true
		case behind:
		}
	}
}

// standing is how a copy compares with the metadata.
type standing uint8

const (
	upToDate standing = iota
	// behind: there are more changes to ask for.
	behind
	// stale: the whole file has to be fetched.
	stale
	// unwanted: others keep one, or the MDS is too old for it.
	unwanted
)

// step asks the MDS once, and applies the changes that it answers with.
func (k *Keeper) step(ctx context.Context) (is standing, err error) {
	var mark store.Mark
	var have description
	if k.state != nil { // only this goroutine replaces it
		mark = k.state.Mark()
		if have, err = describe(ctx, k.state); err != nil {
			k.reopen()
			return stale, err
		}
	}
	sent := time.Now()
	r, err := k.ask(ctx, mark)
	if errors.Is(err, backend.ErrNotSupported) {
		return unwanted, nil
	}
	if err != nil {
		return stale, err
	}
	k.note(&k.heard, sent)
	now := description{cluster: r.GetCluster(), progress: r.GetNow().ToBackend()}
	same := have.progress.History == now.progress.History
	if err := now.mayReplace(have); err != nil {
		return stale, err
	}
	switch {
	case r.GetUnwanted():
		if same { // others have all that is in this one
			err = k.drop()
		}
		return unwanted, err
	case !same && have.progress.History != "" && k.opts.Follows != nil && k.opts.Follows() != now.progress.History:
		return stale, errUnheard
	case r.GetGetFile() || !same:
		return stale, nil
	}
	if err = k.apply(r); errors.Is(err, store.ErrDiverged) {
		return stale, nil
	}
	if r.GetMore() {
		return behind, err
	}
	return upToDate, err
}

func (k *Keeper) ask(ctx context.Context, mark store.Mark) (*pb.GetChangesReply, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	return k.opts.MDS.MetadataChanges(ctx, &pb.GetChangesRequest{Server: uint32(k.opts.Server), Index: mark.Index, Hash: mark.Hash})
}

func (k *Keeper) note(what *time.Time, at time.Time) {
	k.mu.Lock()
	defer k.mu.Unlock()
	*what = at
}

func (k *Keeper) apply(r *pb.GetChangesReply) error {
	entries := make([]store.LogEntry, len(r.GetEntries()))
	for i, e := range r.GetEntries() {
		entries[i] = store.LogEntry{Index: e.GetIndex(), Term: e.GetTerm(), Changes: e.GetChanges()}
	}
	if len(entries) == 0 {
		return nil
	}
	err := k.state.Apply(entries)
	if err == nil {
		return k.dropAccepted()
	}
	if !errors.Is(err, backend.ErrNoSpace) && !errors.Is(err, store.ErrDiverged) {
		k.reopen()
	}
	return err
}

// fetch copies the whole file.
func (k *Keeper) fetch(ctx context.Context) error {
	path := k.path(pulledName)
	fresh, err := k.download(ctx, path)
	if err != nil {
		return errors.Join(err, disk.RemoveIfThere(path))
	}
	if err := k.replace(ctx, fresh); err != nil {
		return errors.Join(err, fresh.Close(), disk.RemoveIfThere(path))
	}
	return k.dropAccepted()
}

func (k *Keeper) download(ctx context.Context, path string) (*store.State, error) {
	if err := disk.WriteSynced(path, func(w io.Writer) error { return k.opts.MDS.CopyMetadata(ctx, w) }); err != nil {
		return nil, err
	}
	return store.OpenState(path)
}

// replace replaces the present copy with a fresh one, unless the present one is newer or of another cluster.
func (k *Keeper) replace(ctx context.Context, fresh *store.State) error {
	now, err := describe(ctx, fresh)
	if err != nil {
		return err
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	old := k.state
	if old != nil {
		had, err := describe(ctx, old)
		if err == nil {
			err = now.mayReplace(had)
		}
		if err == nil {
			err = checkLater(ctx, fresh, had.progress)
		}
		if err != nil {
			return err
		}
		if had.progress.History != now.progress.History {
			if err := k.setAside(); err != nil {
				return err
			}
		}
	}
	if err := fresh.MoveTo(k.path(FileName)); err != nil {
		return err
	}
	k.state = fresh
	if old != nil {
		return old.Close()
	}
	return nil
}

// setAside keeps the copy from before a restore. If there is such a copy already, that one stays, because the first of
// several unaccepted restores has lost the most.
func (k *Keeper) setAside() error {
	err := os.Link(k.path(FileName), k.path(replacedName))
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	return err
}

// dropAccepted deletes the copy from before a restore, once that was accepted.
func (k *Keeper) dropAccepted() error {
	restored, err := store.Read(context.Background(), k.state, store.GetRestored)
	if err != nil || restored != nil {
		return err
	}
	return disk.RemoveIfThere(k.path(replacedName))
}

// drop deletes the copy, which others keep.
func (k *Keeper) drop() error {
	defer k.close() // closing overwrites the deleted file if it may have readable secrets
	return errors.Join(disk.RemoveIfThere(k.path(FileName)), disk.RemoveIfThere(k.path(replacedName)))
}

// description says what a copy is of.
type description struct {
	cluster  string
	progress backend.Progress
}

// mayReplace returns an error if the metadata d are older than the copy had, or of another cluster. An MDS on an old
// directory notices that by itself, and then begins a new history.
func (d description) mayReplace(had description) error {
	switch {
	case had.cluster != "" && had.cluster != d.cluster:
		return fmt.Errorf("%w: the MDS is of cluster %s, and this copy of cluster %s", backend.ErrInvalid, d.cluster, had.cluster)
	case d.progress.Behind(had.progress):
		return errOlder
	}
	return nil
}

var errUnheard = fmt.Errorf("%w: the metadata were restored, and no heartbeat has confirmed that yet", backend.ErrBusy)

var errOlder = fmt.Errorf("%w: the MDS has older metadata than this copy", backend.ErrInvalid)

// checkLater returns errOlder if fresh lacks the last change of the present copy. Comparing indexes is not enough,
// because an MDS on an old directory may have made more changes since than it lacks.
func checkLater(ctx context.Context, fresh *store.State, had backend.Progress) error {
	return fresh.View(ctx, func(tx store.Txn) error {
		lacks, err := store.Lacks(tx, fresh.Mark().Index, had)
		if err == nil && lacks {
			err = errOlder
		}
		return err
	})
}

func describe(ctx context.Context, s *store.State) (d description, err error) {
	err = s.View(ctx, func(tx store.Txn) error {
		if d.progress, err = store.ProgressAt(tx, s.Mark().Index); err == nil {
			d.cluster, err = store.ClusterID(tx)
		}
		return err
	})
	return d, err
}
