package keeper

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// source is an MDS: metadata in a file, and the log of its changes.
type source struct {
	t     *testing.T
	path  string
	state *store.State
	log   []*pb.GetChangesReply_Entry
	// files counts how often the whole file was copied; cut has a copy break off.
	files int
	cut   bool
	// unwanted: others keep copies. refuses is the answer to every question, nil for none.
	unwanted bool
	refuses  error
}

// newSource is the MDS of a new cluster.
func newSource(t *testing.T) *source {
	t.Helper()
	m := &source{t: t, path: filepath.Join(t.TempDir(), "meta.db")}
	m.open()
	m.must(m.found())
	return m
}

func (m *source) must(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

func (m *source) open() {
	m.t.Helper()
	var err error
	m.state, err = store.OpenState(m.path)
	m.must(err)
	m.t.Cleanup(func() { _ = m.state.Close() })
}

func (m *source) found() error {
	_, err := m.state.Found("founder")
	return err
}

// create adds a volume, as one entry of the log.
func (m *source) create(id backend.VolumeID) {
	m.t.Helper()
	m.change(func(tx store.Txn) error {
		return store.PutVolume(tx, &store.Volume{ID: id, Name: fmt.Sprint("v", uint64(id)), Size: 1 << 30, Geometry: backend.Geometry{}.WithDefaults(), State: backend.VolumeActive})
	})
}

func (m *source) change(fn func(store.Txn) error) {
	m.t.Helper()
	changes, n, err := m.state.Try([]*store.Pending{store.NewPending(fn)})
	if err != nil || n != 1 || changes == nil {
		m.t.Fatalf("change of the metadata: %v, %d, %v", changes, n, err)
	}
	e := store.LogEntry{Index: m.state.Mark().Index + 1, Term: 1, Changes: changes}
	m.must(m.state.Apply([]store.LogEntry{e}))
	m.log = append(m.log, &pb.GetChangesReply_Entry{Index: e.Index, Term: e.Term, Changes: e.Changes})
}

// backup is another MDS, which has the present metadata.
func (m *source) backup() *source {
	m.t.Helper()
	other := &source{t: m.t, path: filepath.Join(m.t.TempDir(), "meta.db"), log: slices.Clone(m.log)}
	f, err := os.Create(other.path)
	m.must(err)
	_, err = m.state.WriteTo(f)
	m.must(errors.Join(err, f.Close()))
	other.open()
	return other
}

// restored is an MDS that goes on from the present metadata, as from a backup.
func (m *source) restored() *source {
	m.t.Helper()
	other := m.backup()
	m.must(other.state.Renew(1, 2))
	m.must(other.found())
	other.log = nil
	return other
}

func (m *source) MetadataChanges(ctx context.Context, r *pb.GetChangesRequest) (*pb.GetChangesReply, error) {
	if m.refuses != nil {
		return nil, m.refuses
	}
	now, err := describe(ctx, m.state)
	if err != nil {
		return nil, err
	}
	reply := &pb.GetChangesReply{Cluster: now.cluster, Now: pb.ProgressOf(now.progress), Unwanted: m.unwanted}
	if r.GetIndex() == 0 || r.GetIndex() > now.progress.Index {
		reply.GetFile = true
		return reply, nil
	}
	for _, e := range m.log {
		if e.GetIndex() > r.GetIndex() { // one at a time
			reply.Entries, reply.More = []*pb.GetChangesReply_Entry{e}, e.GetIndex() < now.progress.Index
			break
		}
	}
	return reply, nil
}

func (m *source) CopyMetadata(_ context.Context, w io.Writer) error {
	m.files++
	if m.cut {
		_, err := w.Write(make([]byte, 8192))
		return errors.Join(err, io.ErrUnexpectedEOF)
	}
	_, err := m.state.WriteTo(w)
	return err
}

func (m *source) MDSAddresses() []string { return []string{"mds:1"} }

// chunkserver has a Keeper whose time passes with follow only.
type chunkserver struct {
	*Keeper
	t *testing.T
}

func newChunkserver(t *testing.T, of *source) *chunkserver {
	t.Helper()
	c := &chunkserver{t: t}
	c.start(t.TempDir(), of)
	return c
}

// start is a start of the chunkserver on its directory.
func (c *chunkserver) start(dir string, of *source) {
	c.Keeper = New(Options{
		Dir: dir, Server: 7, MDS: of, Log: slog.New(slog.DiscardHandler), Chunkservers: func() []string { return []string{"cs:1"} },
	})
	c.open()
	close(c.opened)
	c.t.Cleanup(c.close)
}

// ask has the Keeper ask an MDS for what is new.
func (c *chunkserver) ask(m *source) error {
	c.opts.MDS = m
	_, err := c.follow(c.t.Context())
	return err
}

func (c *chunkserver) mustAsk(m *source) {
	c.t.Helper()
	if err := c.ask(m); err != nil {
		c.t.Fatal(err)
	}
}

// want checks which copies the chunkserver names, by how many volumes they have.
func (c *chunkserver) want(volumes ...int64) {
	c.t.Helper()
	list, err := c.Service().ListCopies(c.t.Context(), nil)
	if err != nil {
		c.t.Fatal(err)
	}
	var got []int64
	for i, one := range list.GetCopies() {
		got = append(got, one.GetVolumes())
		if one.GetReplaced() != (i > 0) {
			c.t.Errorf("copy %d: from before a restore: %t", i, one.GetReplaced())
		}
	}
	if !slices.Equal(got, volumes) {
		c.t.Errorf("there are copies with %d volumes, want %d", got, volumes)
	}
}

func TestCopyFollowsTheLog(t *testing.T) {
	m := newSource(t)
	m.create(1)
	c := newChunkserver(t, m)
	c.want()
	c.mustAsk(m)
	c.want(1)
	m.create(2)
	m.create(3)
	c.mustAsk(m)
	c.want(3)
	if got, want := c.state.Mark(), m.state.Mark(); got != want || m.files != 1 {
		t.Errorf("the copy is at %+v, the metadata at %+v; the file was copied %d times, want once", got, want, m.files)
	}
	c.close()
	c.start(c.opts.Dir, m)
	c.want(3) // before the first question
}

func TestCopyThatDiffersIsFetchedAgain(t *testing.T) {
	m := newSource(t)
	c := newChunkserver(t, m)
	c.mustAsk(m)
	other := m.backup()
	other.create(9)
	m.create(1)
	c.mustAsk(other)
	m.create(2) // on a state that the copy does not have
	c.mustAsk(m)
	c.want(2)
	if got, want := c.state.Mark(), m.state.Mark(); got != want {
		t.Errorf("the copy is at %+v, the metadata at %+v", got, want)
	}
}

func TestDamagedCopyIsFetchedAgain(t *testing.T) {
	m := newSource(t)
	m.create(1)
	c := newChunkserver(t, m)
	c.mustAsk(m)
	c.close()
	if err := os.WriteFile(c.path(FileName), make([]byte, 64<<10), 0o600); err != nil {
		t.Fatal(err)
	}
	c.start(c.opts.Dir, m)
	c.want()
	c.mustAsk(m)
	c.want(1)
}

// TestCopyOutlives what must not cost the cluster its metadata.
func TestCopyOutlives(t *testing.T) {
	for name, c := range map[string]struct {
		other   func(m *source, old *source) *source // the MDS that is asked after the loss
		refused bool                                 // it is an error that operators see
	}{
		"an older copy of the metadata": {func(_, old *source) *source { return old }, true},
		"an MDS of another cluster":     {func(m, _ *source) *source { return newSource(m.t) }, true},
		"an empty MDS that wants no copies": {func(m, _ *source) *source {
			empty := newSource(m.t)
			empty.unwanted = true
			return empty
		}, true},
		"a copy that breaks off": {func(m, _ *source) *source {
			next := m.restored()
			next.cut = true
			return next
		}, true},
		"an MDS that does not answer": {func(m, _ *source) *source { m.refuses = backend.ErrUnreachable; return m }, true},
		"an MDS that knows no copies": {func(m, _ *source) *source { m.refuses = backend.ErrNotSupported; return m }, false},
	} {
		t.Run(name, func(t *testing.T) {
			m := newSource(t)
			m.create(1)
			old := m.backup()
			m.create(2)
			cs := newChunkserver(t, m)
			cs.mustAsk(m)
			if err := cs.ask(c.other(m, old)); (err != nil) != c.refused {
				t.Errorf("error %v, want one: %t", err, c.refused)
			}
			cs.want(2)
			if _, err := os.Stat(cs.path(pulledName)); !errors.Is(err, os.ErrNotExist) {
				t.Errorf("half a copy is left (%v)", err)
			}
		})
	}
}

// TestCopyFromBeforeARestore is kept until somebody accepts the restore. Of several, the first one knows
// the most.
func TestCopyFromBeforeARestore(t *testing.T) {
	m := newSource(t)
	m.create(1)
	backup := m.restored()
	m.create(2)
	m.create(3)
	c := newChunkserver(t, m)
	c.mustAsk(m)
	c.mustAsk(backup)
	c.want(1, 3)
	again := backup.restored()
	again.create(4)
	c.mustAsk(again)
	c.want(2, 3)
	again.change(func(tx store.Txn) error { return store.PutRestored(tx, nil) })
	c.mustAsk(again)
	c.want(2)
}

// A restore is undone before any heartbeat has told of it. Both histories come after one restore.
func TestCopyFollowsTheHistoryThatTheChunkserverFollows(t *testing.T) {
	m := newSource(t)
	m.create(1)
	mistake := m.restored()
	m.create(2)
	rebuilt := m.restored()
	rebuilt.create(3)
	c := newChunkserver(t, m)
	c.mustAsk(m)
	heard := m
	c.opts.Follows = func() string {
		d, err := describe(t.Context(), heard.state)
		m.must(err)
		return d.progress.History
	}
	if c.ask(mistake) == nil {
		t.Error("the copy goes ahead of the chunkserver")
	}
	heard = rebuilt
	c.mustAsk(rebuilt)
	c.want(3, 2)
}

func TestCopyThatOthersKeepIsDeleted(t *testing.T) {
	m := newSource(t)
	c := newChunkserver(t, m)
	c.mustAsk(m)
	m.unwanted = true
	c.mustAsk(m)
	c.want()
	if left, err := filepath.Glob(c.path("*")); err != nil || len(left) > 0 {
		t.Errorf("left: %v, %v", left, err)
	}
}
