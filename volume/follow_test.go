package volume

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/memory"
)

// lateMeta has the answer to the first question for a segment, and keeps it back.
type lateMeta struct {
	followedMeta
	allocated atomic.Bool
	asked     atomic.Int32
	deliver   chan struct{}
}

func (m *lateMeta) Segment(ctx context.Context, id backend.VolumeID, i backend.SegmentIndex) (backend.Segment, error) {
	s, err := backend.Segment{}, backend.ErrNotFound
	if m.allocated.Load() {
		s, err = new(scriptedMeta).Segment(ctx, id, i)
	}
	if m.asked.Add(1) == 1 {
		<-m.deliver
	}
	return s, err
}

// A read must not be answered by what the MDS said before it came: the owner may have
// written to the segment since.
func TestOldNewsOfASegmentDoNotAnswerANewRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		meta, replicas := &lateMeta{deliver: make(chan struct{})}, &promptReplicas{}
		v, _, err := Follow(ctx, meta, replicas, "v", Options{})
		must(t, err)
		defer v.Close(ctx)
		first := submit(v, backend.OpRead, 0)
		meta.allocated.Store(true) // and written
		second := submit(v, backend.OpRead, 0)
		close(meta.deliver)
		<-first.Done.(signal)
		<-second.Done.(signal)
		if second.Err != nil || second.Hole || meta.asked.Load() != 2 {
			t.Errorf("the second read: %v, a hole: %t, after %d questions", second.Err, second.Hole, meta.asked.Load())
		}
	})
}

func TestFollowNeedsReplicas(t *testing.T) {
	if _, _, err := Follow(ctx, nil, memory.New(), "v", Options{}); !errors.Is(err, backend.ErrNotSupported) {
		t.Errorf("%v, want ErrNotSupported", err)
	}
}

func TestFollowedVolumeTakesNoChanges(t *testing.T) {
	replicas := &promptReplicas{}
	v, _, err := Follow(ctx, followedMeta{}, replicas, "v", Options{Owner: "test"})
	must(t, err)
	defer v.Close(ctx)
	r := Request{Op: backend.OpWrite, Len: 4096, Data: make([]byte, 4096), Done: make(signal, 1)}
	if v.Try(&r) {
		t.Error("Try served a change")
	}
	v.Submit(&r)
	<-r.Done.(signal)
	if !errors.Is(r.Err, backend.ErrReadOnly) || replicas.submits.Load() != 0 {
		t.Errorf("%v, %d operations sent, want ErrReadOnly and none", r.Err, replicas.submits.Load())
	}
}

func TestExtentsOfAFollowedVolume(t *testing.T) {
	meta := followedMeta{size: 100 << 30}
	v, _, err := Follow(ctx, meta, &promptReplicas{extents: func() error { return nil }}, "v", Options{})
	must(t, err)
	defer v.Close(ctx)
	exts, err := v.Extents(ctx, 5<<30+4096, 41<<30, 100, nil)
	want := []backend.Extent{{Length: 5<<30 - 4096, Hole: true}, {Length: 1 << 30}, {Length: 9 << 30, Hole: true}, {Length: 1 << 30},
		{Length: 9 << 30, Hole: true}, {Length: 1 << 30}, {Length: 9 << 30, Hole: true}, {Length: 1 << 30}, {Length: 5<<30 + 4096, Hole: true}}
	if err != nil || !slices.Equal(exts, want) {
		t.Errorf("extents %v, %v, want %v", exts, err, want)
	}
}

// followedMeta has a volume "v" that is open elsewhere.
type followedMeta struct {
	backend.Meta
	size int64 // 0 for a MiB
}

func (followedMeta) Segments(context.Context, backend.VolumeID) ([]backend.Segment, error) {
	return nil, nil
}

func (followedMeta) Segment(ctx context.Context, id backend.VolumeID, i backend.SegmentIndex) (backend.Segment, error) {
	if i%10 != 0 {
		return backend.Segment{}, backend.ErrNotFound
	}
	return new(scriptedMeta).Segment(ctx, id, i)
}

// SegmentsFrom has one segment of each ten, and lists one at a time.
func (followedMeta) SegmentsFrom(ctx context.Context, id backend.VolumeID, from backend.SegmentIndex) ([]backend.Segment, bool, error) {
	s, err := new(scriptedMeta).Segment(ctx, id, (from+9)/10*10)
	return []backend.Segment{s}, s.Index < 90, err
}

func (followedMeta) Copyset(context.Context, backend.CopysetID) (backend.Copyset, error) {
	return backend.Copyset{}, backend.ErrNotFound
}

func (m followedMeta) Volume(context.Context, string) (backend.VolumeInfo, error) {
	return backend.VolumeInfo{ID: 1, Name: "v", Size: max(m.size, mib), Geometry: backend.DefaultGeometry(), Epoch: 3, Owner: "a"}, nil
}

func (followedMeta) Renew(context.Context, []backend.Open) ([]backend.VolumeUpdate, error) {
	return nil, nil
}

// A standby closes its open when it takes the volume over, and a read may have been tried there just then.
func TestReadThatAClosedFollowerDeclinedSucceedsAtTheNextOpen(t *testing.T) {
	closed, _, err := Follow(ctx, followedMeta{}, &promptReplicas{}, "v", Options{})
	must(t, err)
	must(t, closed.Close(ctx))
	next, _, err := Follow(ctx, followedMeta{}, &promptReplicas{}, "v", Options{})
	must(t, err)
	defer next.Close(ctx)
	r := Request{Op: backend.OpRead, Len: 4096, Data: make([]byte, 4096), Done: make(signal, 1)}
	if closed.Try(&r) {
		t.Fatal("the closed open has answered")
	}
	next.Submit(&r)
	<-r.Done.(signal)
	must(t, r.Err)
}
