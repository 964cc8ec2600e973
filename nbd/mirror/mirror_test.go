package mirror

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/poll"
)

const fullCopy, overhead = volumeBytes + 1<<20, 4096

func TestRoundsSendOnlyWhatDiffersAlsoOnTheWayBack(t *testing.T) {
	withSites(t, func(t *testing.T, ctx context.Context, a, b *site) {
		a.ok(a.Set(ctx, toOther))
		a.sync(fullCopy)
		a.sync(overhead)
		a.fill(1<<20, 8192, 2)
		a.fill(4<<20, 4<<20, 0)
		a.sync(8192 + overhead)

		a.fill(9<<20, 1<<20, 3)
		a.ok(a.Gateway.CreateSnapshots(ctx, []string{"v@daily"}))
		diverged := a.contents("v")
		time.Sleep(time.Second)
		b.ok(b.Promote(ctx, "v", true))
		b.ok(b.Set(ctx, toOther))
		b.fill(0, 4096, 4)
		b.ok(b.Gateway.CreateSnapshots(ctx, []string{"v@daily"}))
		if _, err := b.Sync(ctx, "v"); !errors.Is(err, backend.ErrBusy) || a.contents("v") != diverged {
			t.Fatalf("a round to a primary ends with %v", err)
		}
		testkit.ExpectProblem(t, b.problems(), problem.MirrorStopped, "v")
		m, err := a.Demote(ctx, "v", true)
		a.ok(nil, err)
		b.sync(4096 + overhead)
		b.sync(overhead)
		if a.contents("v@"+m.Kept) != diverged || a.contents("v@daily") != diverged || a.contents("v@daily_20000101-000001.000") != b.contents("v") {
			t.Error("a snapshot is wrong")
		}
	})
}

func TestInterruptedRoundGoesOnAtItsCheckpoint(t *testing.T) {
	withSites(t, func(t *testing.T, ctx context.Context, a, b *site) {
		slow := toOther
		slow.BPS = new(int64(1 << 20))
		a.ok(a.Set(ctx, slow))
		a.breakAt.Store(25 << 20)
		began := time.Now()
		if _, err := a.Sync(ctx, "v"); !errors.Is(err, backend.ErrUnreachable) || time.Since(began) < 24*time.Second {
			t.Fatalf("the round ends with %v after %v", err, time.Since(began))
		}
		_, unread := b.Gateway.Head(ctx, "v", 1)
		if _, err := b.Promote(ctx, "v", true); !errors.Is(err, backend.ErrBusy) || !errors.Is(unread, backend.ErrBusy) {
			t.Fatalf("half a first copy is promoted with %v, and read with %v", err, unread)
		}
		a.fill(0, 4096, 2)
		a.sync(volumeBytes - 20<<20)
	})
}

func TestBothSitesReportAMirrorThatIsBehindWhateverTheirClocks(t *testing.T) {
	withSites(t, func(t *testing.T, ctx context.Context, a, b *site) {
		b.Now = func() time.Time { return time.Now().Add(time.Hour) }
		a.ok(a.Set(ctx, toOther))
		var rounds sync.WaitGroup
		serving, stop := context.WithCancel(ctx)
		rounds.Go(func() { a.Serve(serving) })
		defer rounds.Wait()
		defer stop()
		for range 2 {
			a.breakAt.Store(0)
			time.Sleep(10 * time.Minute)
			if len(a.problems())+len(b.problems()) > 0 {
				t.Fatal(a.problems(), b.problems())
			}
			a.breakAt.Store(1)
			time.Sleep(4 * time.Minute)
			testkit.ExpectProblem(t, a.problems(), problem.MirrorBehind, "v")
			testkit.ExpectProblem(t, b.problems(), problem.MirrorBehind, "v")
		}
		if all, err := a.Gateway.Snapshots(ctx, "v"); len(all) != 1 || versionOf(all[0]) != 1 {
			t.Errorf("idle rounds have made snapshots: %v, %v", all, err)
		}
	})
}

func TestPrimaryClaimsNoRoundOfASiteThatWasReplaced(t *testing.T) {
	withSites(t, func(t *testing.T, ctx context.Context, a, _ *site) {
		a.ok(a.Set(ctx, toOther))
		a.sync(fullCopy)
		a.other = newSite(a.t)
		a.ok(a.Set(ctx, toOther))
		a.breakAt.Store(a.sent.Load() + 1<<20)
		if m, err := a.Sync(ctx, "v"); err == nil || m.State != "copying" {
			t.Errorf("the mirror is %+v after %v", m, err)
		}
		a.sync(fullCopy)
	})
}

func TestPromotionLeavesNoSnapshotOfAnUnfinishedRound(t *testing.T) {
	withSites(t, func(t *testing.T, ctx context.Context, a, b *site) {
		a.ok(a.Gateway.CreateVolume(ctx, backend.VolumeSpec{Name: "first", Size: 4096}))
		a.ok(a.Set(ctx, Settings{Volumes: []string{"first", "v"}, To: toOther.To}))
		a.sync(fullCopy)
		a.fill(0, 2<<20, 2)
		a.breakAt.Store(a.sent.Load() + 1<<20)
		_, _ = a.Sync(ctx, "v")
		before, _ := b.Gateway.Snapshots(ctx, "first")
		b.ok(b.Promote(ctx, "v", true))
		if after, _ := b.Gateway.Snapshots(ctx, "first"); len(before) != 2 || len(after) != 1 || after[0].ID != before[0].ID {
			t.Errorf("of %v, these are left: %v", before, after)
		}
	})
}

func TestFullTargetIsRefused(t *testing.T) {
	withSites(t, func(t *testing.T, ctx context.Context, a, b *site) {
		b.Room = func() int64 { return volumeBytes / 2 }
		_, err := a.Set(ctx, toOther)
		if left, _ := b.Gateway.Volumes(ctx, ""); !errors.Is(err, backend.ErrNoSpace) || len(left) > 0 {
			t.Errorf("it ends with %v, and leaves %v", err, left)
		}
	})
}

// No stream may crash the secondary, keep it waiting, or leave one of its volumes open.
func FuzzStream(f *testing.F) {
	var seed []byte
	add := func(kind frameKind, payload []byte) {
		header := frame{kind: kind, length: int64(len(payload))}.encode()
		seed = slices.Concat(seed, header[:], payload)
	}
	s := pairing.Snapshot{Name: "s", Time: 1}
	for _, r := range []request{
		{Step: stepOffer, Hello: hello{
			Protocol: protocol, Mirror: strings.Repeat("A", 26), Every: time.Minute, Round: pairing.Round{Name: s.Name}, Snapshots: [][]pairing.Snapshot{{s}},
			Volumes: []volumeSpec{{"v", 4096, backend.Geometry{}.WithDefaults(), false}},
		}},
		{Step: stepBegin, Size: 8192, Partial: pairing.Partial{Of: s}}, {Step: stepCheckpoint}, {Step: stepSeal}, {Step: stepPublish},
	} {
		text, _ := json.Marshal(r)
		add(kindMessage, text)
		if r.Step == stepBegin {
			add(kindData, []byte("data"))
		}
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, stream []byte) {
		b := newSite(t)
		b.Service.Accept(t.Context(), struct {
			io.ReadCloser
			io.Writer
		}{io.NopCloser(bytes.NewReader(stream)), io.Discard}, trustedPeer{})
		if bytes.Equal(stream, seed) && !strings.HasPrefix(b.contents("v"), "data") {
			t.Error("the seed is no whole round")
		}
		poll.Wait{Limit: time.Minute, Every: time.Millisecond}.Until(t, "all volumes are closed", func() bool { return len(b.Gateway.Status().Exports) == 0 })
	})
}

func FuzzRecord(f *testing.F) {
	id := strings.Repeat("A", 26)
	f.Add([]byte(`{"format":1,"id":"` + id + `","state":"primary","members":[{"volume":1}],"every":1000000000}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		if r, err := pairing.Decode(backend.Record{Key: pairing.Prefix + id, Data: data}); err == nil && len((&Service{Options: Options{Now: time.Now}}).describe(r).Volumes) == 0 {
			t.Error("a mirror has no volumes")
		}
	})
}

// trustedPeer may do everything.
type trustedPeer struct{}

func (trustedPeer) Who() (client, address string)                            { return "", "" }
func (trustedPeer) MayWrite(context.Context, string, backend.VolumeID) error { return nil }
func (trustedPeer) MayCreate(context.Context, string) error                  { return nil }
func (trustedPeer) Created(context.Context, string, backend.VolumeID) error  { return nil }
