package testkit

import (
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

var metaLeaseCases = []metaCase{
	{"EveryExclusiveOpenHasANewEpoch", func(t *testing.T, m backend.Meta) {
		created := mustCreate(t, m, "v", 1)
		if created.Epoch != 0 || created.Owner != "" {
			t.Errorf("never opened, and has epoch %d, owner %q", created.Epoch, created.Owner)
		}
		last := created.Epoch
		for _, owner := range []string{"gw1", "gw2", "gw1"} {
			lease := mustOpen(t, m, "v", owner, backend.OpenExclusive)
			if lease.Epoch <= last || lease.Mode != backend.OpenExclusive || lease.Volume.ID != created.ID {
				t.Errorf("lease %+v after epoch %d", lease, last)
			}
			if v, err := m.Volume(t.Context(), "v"); err != nil || v.Epoch != lease.Epoch || v.Owner != owner || v != lease.Volume {
				t.Errorf("while open: %+v, %v, want the lease's %+v", v, err, lease.Volume)
			}
			mustClose(t, m, lease)
			if v, err := m.Volume(t.Context(), "v"); err != nil || v.Epoch != lease.Epoch || v.Owner != "" {
				t.Errorf("after close: epoch %d, owner %q, %v, want epoch %d and no owner", v.Epoch, v.Owner, err, lease.Epoch)
			}
			last = lease.Epoch
		}
	}},
	{"AVolumeHasOneOpener", func(t *testing.T, m backend.Meta) {
		mustCreate(t, m, "v", 1)
		lease := mustOpen(t, m, "v", "gateway-1", backend.OpenExclusive)
		_, err := m.OpenVolume(t.Context(), "v", "gateway-2", backend.OpenExclusive)
		wantErr(t, err, backend.ErrBusy, `"gateway-1"`)
		mustAllocate(t, m, lease, 0) // the refused open took nothing away
		mustClose(t, m, lease)
		mustClose(t, m, mustOpen(t, m, "v", "gateway-2", backend.OpenExclusive))
	}},
	{"SameOwnerOpensAgainAndFencesItsEarlierEpoch", func(t *testing.T, m backend.Meta) {
		mustCreate(t, m, "v", 2)
		first := mustOpen(t, m, "v", "gw", backend.OpenExclusive)
		second := mustOpen(t, m, "v", "gw", backend.OpenExclusive)
		if second.Epoch <= first.Epoch || first.Taken || !second.Taken {
			t.Errorf("lease %+v after %+v: want a later epoch, taken from the first", second, first)
		}
		_, err := m.AllocateSegment(t.Context(), first.Volume.ID, first.Epoch, 0)
		wantErr(t, err, backend.ErrStaleEpoch)
		err = m.CloseVolume(t.Context(), first.Volume.ID, first.Epoch)
		wantErr(t, err, backend.ErrStaleEpoch)
		mustAllocate(t, m, second, 0)
		mustClose(t, m, second)
		if third := mustOpen(t, m, "v", "gw", backend.OpenExclusive); third.Taken {
			t.Error("taken from somebody who had closed it")
		}
	}},
	{"ClosedLeaseAllocatesNothing", func(t *testing.T, m backend.Meta) {
		mustCreate(t, m, "v", 2)
		lease := mustOpen(t, m, "v", "gw", backend.OpenExclusive)
		mustAllocate(t, m, lease, 0)
		mustClose(t, m, lease)
		for _, index := range []backend.SegmentIndex{0, 1} {
			_, err := m.AllocateSegment(t.Context(), lease.Volume.ID, lease.Epoch, index)
			wantErr(t, err, backend.ErrStaleEpoch)
		}
		mustClose(t, m, lease) // a repeated close is the same close
	}},
	{"EpochsNeverGivenAreInvalid", func(t *testing.T, m backend.Meta) {
		mustCreate(t, m, "v", 1)
		lease := mustOpen(t, m, "v", "gw", backend.OpenExclusive)
		_, err := m.AllocateSegment(t.Context(), lease.Volume.ID, lease.Epoch+1, 0)
		wantErr(t, err, backend.ErrInvalid)
		_, err = m.AllocateSegment(t.Context(), lease.Volume.ID, 0, 0)
		wantErr(t, err, backend.ErrStaleEpoch)
		err = m.CloseVolume(t.Context(), lease.Volume.ID, lease.Epoch+1)
		wantErr(t, err, backend.ErrInvalid)
	}},
	{"BadOpensAreRefused", func(t *testing.T, m backend.Meta) {
		mustCreate(t, m, "v", 1)
		for _, owner := range []string{"", strings.Repeat("o", 10_000), "gw\xff", "gw\n"} {
			_, err := m.OpenVolume(t.Context(), "v", owner, backend.OpenExclusive)
			wantErr(t, err, backend.ErrInvalid, "owner")
		}
		_, err := m.OpenVolume(t.Context(), "v", "gw", backend.OpenMode(9))
		wantErr(t, err, backend.ErrInvalid, "mode")
		mustOpen(t, m, "v", "gw", backend.OpenExclusive)
	}},
	{"EveryOpenHasASessionOfItsOwn", func(t *testing.T, m backend.Meta) {
		mustCreate(t, m, "v", 1)
		mustCreate(t, m, "w", 1)
		seen := map[backend.SessionID]bool{}
		note := func(lease backend.Lease) backend.Lease {
			t.Helper()
			if lease.Session == 0 || seen[lease.Session] {
				t.Errorf("session %d: 0, or given before", lease.Session)
			}
			seen[lease.Session] = true
			return lease
		}
		note(mustOpen(t, m, "v", "gw-a", backend.OpenExclusive))
		note(mustOpen(t, m, "v", "gw-a", backend.OpenExclusive)) // comes back
		mustClose(t, m, note(mustOpen(t, m, "w", "gw-a", backend.OpenExclusive)))
		note(mustOpen(t, m, "w", "gw-a", backend.OpenExclusive))
		note(mustOpen(t, m, "w", "gw-b", backend.OpenTakeOver))
	}},
	{"TakingAVolumeFencesItsOwner", func(t *testing.T, m backend.Meta) {
		for name, mode := range map[string]backend.OpenMode{"take-over": backend.OpenTakeOver, "move": backend.OpenMove} {
			t.Run(name, func(t *testing.T) {
				mustCreate(t, m, name, 2)
				if lease := mustOpen(t, m, name, "gw-a", mode); lease.Taken {
					t.Error("a volume that nobody had was taken from somebody")
				}
				old := mustOpen(t, m, name, "gw-a", mode)
				lease := mustOpen(t, m, name, "taker", mode)
				if lease.Mode != mode || lease.Volume.Owner != "taker" || !lease.Taken || old.Epoch >= lease.Epoch {
					t.Errorf("lease %+v after epoch %d, want one of owner taker, taken", lease, old.Epoch)
				}
				_, err := m.AllocateSegment(t.Context(), old.Volume.ID, old.Epoch, 0)
				wantErr(t, err, backend.ErrStaleEpoch)
				wantErr(t, m.CloseVolume(t.Context(), old.Volume.ID, old.Epoch), backend.ErrStaleEpoch)
				mustAllocate(t, m, lease, 0)
				_, err = m.OpenVolume(t.Context(), name, "gw-a", backend.OpenExclusive)
				wantErr(t, err, backend.ErrBusy, `"taker"`)
				mustClose(t, m, lease)
			})
		}
	}},
	{"DisksAreTakenOverButNotMoved", func(t *testing.T, m backend.Meta) {
		mustCreate(t, m, "v", 1)
		lease := mustOpen(t, m, "v", "host-1", backend.OpenExclusive)
		mustRenew(t, m, backend.Open{Volume: lease.Volume.ID, Epoch: lease.Epoch, Disk: true})
		_, err := m.OpenVolume(t.Context(), "v", "host-2", backend.OpenMove)
		wantErr(t, err, backend.ErrBusy, `"host-1"`, "device")
		mustAllocate(t, m, lease, 0)
		taken := mustOpen(t, m, "v", "host-2", backend.OpenTakeOver)
		mustOpen(t, m, "v", "host-1", backend.OpenMove) // it is no disk at host-2
		mustRenew(t, m, backend.Open{Volume: taken.Volume.ID, Epoch: taken.Epoch, Disk: true})
		mustOpen(t, m, "v", "host-3", backend.OpenMove) // host-2 does not have it any more
	}},
	{"RenewTellsWhatHasChanged", func(t *testing.T, m backend.Meta) {
		v, w := mustCreate(t, m, "v", 1), mustCreate(t, m, "w", 1)
		a, b := mustOpen(t, m, "v", "gw", backend.OpenExclusive), mustOpen(t, m, "w", "gw", backend.OpenExclusive)
		opens := []backend.Open{{Volume: v.ID, Epoch: a.Epoch}, {Volume: w.ID, Epoch: b.Epoch}, {Volume: w.ID, Epoch: b.Epoch, Follows: true}}
		// renew notes the marks, and checks which opens have updates.
		renew := func(when string, want ...int) []backend.VolumeUpdate {
			t.Helper()
			updates := mustRenew(t, m, opens...)
			if len(updates) != len(want) {
				t.Fatalf("%s: %d updates, want those of opens %v: %+v", when, len(updates), want, updates)
			}
			for i, at := range want {
				if updates[i].Open != at || updates[i].Volume.ID != opens[at].Volume || updates[i].Mark == 0 {
					t.Errorf("%s: update %d is %+v, want one of open %d", when, i, updates[i], at)
				}
				opens[at].Mark = updates[i].Mark
			}
			return updates
		}
		for i, n := range renew("the first time", 0, 1, 2) {
			if n.Lost || n.Volume.Owner != "gw" {
				t.Errorf("update of open %d: %+v", i, n)
			}
		}
		renew("then")
		mustAllocate(t, m, a, 0)
		renew("after an allocation")
		if _, err := m.ResizeVolume(t.Context(), "v", v.Size*2); err != nil {
			t.Fatal(err)
		}
		if n := renew("after a resize", 0); n[0].Volume.Size != v.Size*2 || n[0].Lost {
			t.Errorf("resized: %+v", n[0])
		}
		limits := backend.QoS{IOPS: 7, BPS: 1 << 20}
		if got, err := m.SetQoS(t.Context(), "w", limits); err != nil || got.QoS != limits {
			t.Fatalf("SetQoS: %+v, %v", got, err)
		}
		if n := renew("after new limits", 1, 2); n[0].Volume.QoS != limits {
			t.Errorf("limited: %+v", n[0])
		}
		taken := mustOpen(t, m, "w", "other", backend.OpenTakeOver)
		for _, n := range renew("after a take-over", 1, 2) {
			if !n.Lost || n.Volume.Epoch != taken.Epoch || n.Volume.Owner != "other" {
				t.Errorf("taken over: %+v", n)
			}
		}
		mustClose(t, m, a)
		if n := renew("after a close", 0); !n[0].Lost {
			t.Errorf("closed: %+v", n[0])
		}
		mustRemove(t, m, "v")
		renew("after the removal", 0)
		if _, err := m.PurgeVolume(t.Context(), v.ID); err != nil {
			t.Fatal(err)
		}
		if err := m.PurgeDone(t.Context(), v.ID); err != nil {
			t.Fatal(err)
		}
		if n := renew("after the purge", 0); !n[0].Lost || n[0].Volume != (backend.VolumeInfo{ID: v.ID}) {
			t.Errorf("purged: %+v", n[0])
		}
	}},
	{"FollowersLearnThatTheVolumeIsFree", func(t *testing.T, m backend.Meta) {
		mustCreate(t, m, "v", 1)
		lease := mustOpen(t, m, "v", "gw", backend.OpenExclusive)
		held := backend.Open{Volume: lease.Volume.ID, Epoch: lease.Epoch}
		follows := held
		follows.Follows = true
		updates := mustRenew(t, m, held, follows)
		if len(updates) != 2 || updates[0].Free || updates[1].Free {
			t.Fatalf("open: %+v", updates)
		}
		held.Mark, follows.Mark = updates[0].Mark, updates[1].Mark
		mustClose(t, m, lease)
		updates = mustRenew(t, m, held, follows)
		if len(updates) != 2 || !updates[0].Lost || updates[0].Free || updates[1].Lost || !updates[1].Free || updates[1].Volume.Owner != "" {
			t.Errorf("closed, for the owner and the follower: %+v", updates)
		}
		mustRemove(t, m, "v")
		updates = mustRenew(t, m, follows)
		if len(updates) != 1 || updates[0].Free {
			t.Errorf("removed: %+v", updates)
		}
	}},
	{"UpdatesNameTheirOpen", func(t *testing.T, m backend.Meta) {
		v := mustCreate(t, m, "v", 1)
		opens := make([]backend.Open, 10_000) // more than one call over a network renews
		for i := range opens {
			opens[i] = backend.Open{Volume: v.ID, Follows: true}
		}
		known := mustRenew(t, m, opens[0])[0].Mark
		for i := range opens {
			if i%1000 != 999 {
				opens[i].Mark = known
			}
		}
		for i, n := range mustRenew(t, m, opens...) {
			if n.Open != i*1000+999 {
				t.Fatalf("update %d is for open %d, want %d", i, n.Open, i*1000+999)
			}
		}
	}},
	{"BadLimitsAreRefused", func(t *testing.T, m backend.Meta) {
		mustCreate(t, m, "v", 1)
		_, err := m.SetQoS(t.Context(), "v", backend.QoS{IOPS: -1})
		wantErr(t, err, backend.ErrInvalid, "negative")
		_, err = m.SetQoS(t.Context(), "none", backend.QoS{})
		wantErr(t, err, backend.ErrNotFound, "none")
	}},
	{"UnknownCopysetsAreNotFound", func(t *testing.T, m backend.Meta) {
		for _, id := range []backend.CopysetID{0, 1 << 31} {
			_, err := m.Copyset(t.Context(), id)
			wantErr(t, err, backend.ErrNotFound)
		}
	}},
}
