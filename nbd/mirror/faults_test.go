package mirror

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/testkit"
)

var hourly = Settings{Volumes: toOther.Volumes, To: toOther.To, Every: new(time.Hour)}

// expect demands one problem of the mirror that has some words, or for "" that there is none.
func (s *site) expect(kind problem.Kind, words string) {
	s.t.Helper()
	all := s.problems()
	if kind == "" && len(all) > 0 || kind != "" && !slices.ContainsFunc(all, func(p problem.Problem) bool { return p.Kind == kind && strings.Contains(p.Sentence(), words) }) {
		s.t.Fatalf("want %q with %q, and the problems are %v", kind, words, all)
	}
}

// interrupt leaves an unfinished round at the other site, in which a snapshot of a user has arrived.
func (s *site) interrupt() {
	s.fill(0, 4<<20, 2)
	s.ok(s.Gateway.CreateSnapshots(s.t.Context(), []string{"v@user"}))
	s.fill(0, volumeBytes, 3)
	s.breakAt.Store(s.sent.Load() + 20<<20)
	if _, err := s.Sync(s.t.Context(), "v"); !errors.Is(err, backend.ErrUnreachable) {
		s.t.Fatal(err)
	}
	synctest.Wait()
}

func TestGoingBackNeedsNeitherSpaceNorReads(t *testing.T) {
	for name, goBack := range map[string]func(context.Context, *site){
		"promote": func(ctx context.Context, b *site) { b.ok(b.Promote(ctx, "v", true)) },
		"rm":      func(ctx context.Context, b *site) { b.ok(b.Remove(ctx, "v")) },
	} {
		t.Run(name, func(t *testing.T) {
			withSites(t, func(t *testing.T, ctx context.Context, a, b *site) {
				a.fill(0, 4096, 9)
				a.ok(a.Set(ctx, hourly))
				a.sync(fullCopy)
				want := a.contents("v")
				a.interrupt()
				b.rot(9)
				b.rot(3)
				b.capacity.Store(b.used())
				goBack(ctx, b)
				b.fill(0, 4096, 9) // into space that the round has taken
				if b.contents("v") != want || b.contents("v@user") != a.contents("v@user") {
					t.Error("the volume or the snapshot that had arrived is wrong")
				}
			})
		})
	}
}

func TestEndOfAFirstCopyNeedsNoSpace(t *testing.T) {
	withSites(t, func(t *testing.T, ctx context.Context, a, b *site) {
		a.ok(a.Set(ctx, hourly))
		a.fill(0, 4<<20, 2)
		a.ok(a.Gateway.CreateSnapshots(ctx, []string{"v@user"}))
		a.fill(0, 8<<20, 3)
		a.breakAt.Store(volumeBytes + 4<<20)
		_, _ = a.Sync(ctx, "v")
		synctest.Wait()
		b.capacity.Store(b.used())
		b.ok(b.Remove(ctx, "v"))
		if strings.Trim(b.contents("v"), "\x00") != "" || b.contents("v@user") != a.contents("v@user") {
			t.Error("the volume is not empty, or the snapshot that had arrived is wrong")
		}
	})
}

func TestRoundThatDoesNotFitFreesItsSpaceAndGivesWay(t *testing.T) {
	withSites(t, func(t *testing.T, ctx context.Context, a, b *site) {
		b.capacity.Store(volumeBytes + 12<<20)
		a.ok(a.Set(ctx, hourly))
		a.sync(fullCopy)
		before := b.used()
		a.fill(0, volumeBytes, 2)
		if _, err := a.Sync(ctx, "v"); !errors.Is(err, backend.ErrNoSpace) {
			t.Fatal(err)
		}
		a.sent.Store(0)
		a.serve()
		time.Sleep(time.Minute)
		a.expect(problem.MirrorFailing, "the round needs 32MiB")
		b.expect(problem.MirrorFailing, "the round needs 32MiB")
		if b.used() > before || a.sent.Load() > 1<<20 {
			t.Fatalf("the secondary keeps %d more bytes, and the further attempts have sent %d", b.used()-before, a.sent.Load())
		}
		a.fill(1<<20, volumeBytes-1<<20, 0)
		time.Sleep(time.Minute)
		a.expect("", "")
		b.expect("", "")
		if b.contents("v") != a.contents("v") {
			t.Error("the sites differ")
		}
	})
}

func TestDamagedRoundIsReplacedAndADamagedSnapshotOmitted(t *testing.T) {
	withSites(t, func(t *testing.T, ctx context.Context, a, b *site) {
		a.ok(a.Set(ctx, hourly))
		a.sync(fullCopy)
		a.fill(1<<20, 4096, 2)
		a.ok(a.Gateway.CreateSnapshots(ctx, []string{"v@damaged"}))
		a.rot(2)
		if m, err := a.Sync(ctx, "v"); !errors.Is(err, backend.ErrChecksum) {
			t.Fatal(m, err)
		}
		testkit.ExpectProblem(t, a.problems(), problem.MirrorFailing, "v")
		if all, _ := a.List(ctx, "v"); all[0].State != "failing" {
			t.Errorf("the mirror is %+v", all)
		}
		a.serve()
		a.fill(1<<20, 4096, 3)
		time.Sleep(time.Minute)
		if b.contents("v") != a.contents("v") {
			t.Error("the sites differ")
		}
		a.expect(problem.MirrorFailing, "lacks some snapshots, such as v@damaged")
		a.ok(a.Gateway.RemoveSnapshot(ctx, "v@damaged"))
		a.ok(a.Sync(ctx, "v"))
		a.expect("", "")
	})
}

func TestSnapshotsOfUsersLeaveRoomForThoseOfTheMirror(t *testing.T) {
	withSites(t, func(t *testing.T, ctx context.Context, a, b *site) {
		a.ok(a.Set(ctx, hourly))
		a.sync(fullCopy)
		for i := range backend.MaxSnapshots + 1 {
			if _, err := a.Gateway.CreateSnapshots(ctx, []string{fmt.Sprint("v@", i)}); (err == nil) != (i < backend.MaxSnapshots) {
				t.Fatalf("snapshot %d: %v", i, err)
			}
		}
		for with := range byte(2) {
			a.fill(0, 4096, 2+with)
			a.sync(1 << 20)
		}
		b.ok(b.Promote(ctx, "v", true))
		b.ok(b.Set(ctx, hourly))
		a.ok(a.Demote(ctx, "v", true))
		// The first site keeps its own snapshots, so it has no room for as many new ones.
		for i := range 20 {
			b.ok(b.Gateway.RemoveSnapshot(ctx, fmt.Sprint("v@", i)))
			b.ok(b.Gateway.CreateSnapshots(ctx, []string{fmt.Sprint("v@new", i)}))
		}
		b.fill(0, 4096, 5)
		b.sync(1 << 20)
		b.expect(problem.MirrorFailing, "lacks some snapshots")
	})
}

func TestSilentSiteCostsOnlyItsOwnMirrors(t *testing.T) {
	withSites(t, func(t *testing.T, ctx context.Context, a, _ *site) {
		every := new(5 * time.Second)
		for i := range 24 {
			name := fmt.Sprint("other", i)
			a.ok(a.Gateway.CreateVolume(ctx, backend.VolumeSpec{Name: name, Size: 4096}))
			a.ok(a.Set(ctx, Settings{Volumes: []string{name}, To: []string{"nbd://" + silentHost}, Every: every}))
			a.ok(a.Sync(ctx, name))
		}
		a.ok(a.Set(ctx, Settings{Volumes: toOther.Volumes, To: []string{"nbd://" + silentHost, toOther.To[0]}, Every: every}))
		a.sync(fullCopy)
		a.silence.Store(true)
		a.serve()
		time.Sleep(2 * silence)
		for range 60 {
			time.Sleep(time.Second)
			if all, _ := a.List(ctx, "v"); *all[0].LagSeconds > 5 {
				t.Fatalf("the mirror is %+v, %d s behind", all[0], *all[0].LagSeconds)
			}
		}
		testkit.ExpectProblem(t, a.problems(), problem.MirrorBehind, "other23")
	})
}

func TestFaultsShowBetweenRounds(t *testing.T) {
	withSites(t, func(t *testing.T, ctx context.Context, a, b *site) {
		silent := Settings{Volumes: toOther.Volumes, To: []string{"nbd://" + silentHost}, Every: hourly.Every}
		a.ok(a.Set(ctx, silent))
		a.sync(fullCopy)
		b.ok(b.Set(ctx, silent))
		a.serve()
		b.serve()
		for _, s := range []*site{a, b} {
			s.silence.Store(true)
			time.Sleep(2 * time.Minute)
			s.expect(problem.MirrorFailing, "unreachable")
			s.other.expect(problem.MirrorFailing, "reports: the other site at")
			s.silence.Store(false)
			time.Sleep(time.Minute)
			a.expect("", "")
			b.expect("", "")
		}
	})
}

func TestBothPrimariesKnowOfEachOtherWithoutAWayBack(t *testing.T) {
	withSites(t, func(t *testing.T, ctx context.Context, a, b *site) {
		a.ok(a.Set(ctx, hourly))
		a.sync(fullCopy)
		b.ok(b.Promote(ctx, "v", true))
		b.expect(problem.MirrorFailing, "no address")
		a.serve()
		time.Sleep(time.Minute)
		a.expect(problem.MirrorStopped, "both sites are primaries")
		b.expect(problem.MirrorStopped, "both sites are primaries")
		a.ok(a.Demote(ctx, "v", true))
		time.Sleep(time.Minute)
		b.expect(problem.MirrorFailing, "no address")
	})
}

func TestBothSitesWarnOfACertificateThatExpires(t *testing.T) {
	withSites(t, func(t *testing.T, ctx context.Context, a, b *site) {
		set := func(life time.Duration) {
			key, template := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), &x509.Certificate{NotAfter: time.Now().Add(life)}
			der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
			a.ok(nil, err)
			to := hourly
			to.Certificate = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
			a.ok(a.Set(ctx, to))
			a.sync(fullCopy)
		}
		set(24 * time.Hour)
		a.expect(problem.CertificateExpiring, "of this site expires at 2000-01-02")
		b.expect(problem.CertificateExpiring, "of the other site expires at 2000-01-02")
		set(100 * 24 * time.Hour)
		a.expect("", "")
		b.expect("", "")
	})
}

// barredPeer may not write any volume.
type barredPeer struct{ trustedPeer }

func (barredPeer) MayWrite(context.Context, string, backend.VolumeID) error { return backend.ErrDenied }

func TestSecondaryThatRefusesItsPrimarySaysSo(t *testing.T) {
	withSites(t, func(t *testing.T, ctx context.Context, a, b *site) {
		a.ok(a.Set(ctx, hourly))
		a.sync(fullCopy)
		id, err := b.mirrorOf(ctx, "v")
		b.ok(nil, err)
		if err := b.Service.serve(ctx, nil, request{Step: stepOffer, Hello: hello{Protocol: protocol, Mirror: id}}, barredPeer{}); !errors.Is(err, backend.ErrDenied) {
			t.Fatal(err)
		}
		b.expect(problem.MirrorStopped, "refuses its primary")
		a.sync(overhead)
		b.expect("", "")
	})
}

func TestSecondaryThatAcceptsALostChunkGetsAFullCopy(t *testing.T) {
	withSites(t, func(t *testing.T, ctx context.Context, a, b *site) {
		a.ok(a.Gateway.CreateSnapshots(ctx, []string{"v@daily"}))
		a.ok(a.Set(ctx, toOther))
		a.sync(fullCopy)
		b.stop()
		b.start()
		a.sync(overhead)

		b.stop()
		b.ok(nil, os.Remove(b.chunkFiles()[0]))
		b.ok(nil, os.Remove(filepath.Join(b.dir, "chunks.manifest")))
		b.start()
		a.sync(fullCopy)
		if b.contents("v@daily") != a.contents("v@daily") {
			t.Error("the secondary's snapshot still lacks the chunk")
		}
		a.sync(overhead)
	})
}
