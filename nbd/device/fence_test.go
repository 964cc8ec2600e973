package device

import (
	"errors"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/testkit"
)

// newMachines returns two machines with a kernel each, which have the same volumes and records.
func newMachines(t *testing.T) (first, second *rig) {
	t.Parallel()
	first = newRig(t)
	first.shared = first.store.Meta()
	first.restart()
	second = &rig{t: t, dir: t.TempDir(), kernel: newFakeKernel(), gateway: first.gateway, shared: first.shared}
	second.start()
	t.Cleanup(func() { second.end() })
	return first, second
}

func (r *rig) holders() []backend.Record {
	all, err := r.shared.Records(r.t.Context(), "writer/")
	must(r.t, err)
	return all
}

func (r *rig) mapOnce(volume string) {
	_, err := r.Unmap(r.t.Context(), r.mapped(spec(volume)).Path, false)
	must(r.t, err)
	r.until("it is unmapped", func() bool { return len(r.Devices())+len(r.gateway.Status().Exports) == 0 })
}

func TestADeviceFailsIfAnotherMachineHasHadItsVolumeMeanwhile(t *testing.T) {
	first, second := newMachines(t)
	first.mapped(spec("a"))
	first.end()
	second.mapOnce("a")
	second.mapOnce("a")
	first.restart()
	first.until("it is fenced", func() bool { return first.Devices()[0].State == StateMoved })
	testkit.ExpectProblem(t, testkit.ProblemsOf(first.Troubles(time.Hour)), problem.VolumeLost, "a")
}

func TestADeviceOutlivesARestoreOfTheMetadataAndItsSiblings(t *testing.T) {
	r, _ := newMachines(t)
	r.mapOnce("b")
	r.until("its record is gone", func() bool { return len(r.holders()) == 0 })
	r.mapped(spec("a"))
	sibling := spec("a")
	sibling.Shared = true
	_, err := r.Unmap(t.Context(), r.mapped(sibling).Path, false)
	must(t, err)
	r.until("one is left", r.attached)
	r.restart()
	r.until("it works again", r.attached)
	must(t, r.shared.DeleteRecord(t.Context(), r.holders()[0].Key, r.holders()[0].Version))
	r.restart()
	r.until("it works without its record", r.attached)
}

func TestADeviceThatWaitsForItsVolumeIsAProblem(t *testing.T) {
	r, _ := newMachines(t)
	r.mapped(spec("a"))
	r.end()
	r.until("the volume is removed", func() bool { _, err := r.gateway.RemoveVolume(t.Context(), "a", false); return err == nil })
	r.restart()
	if early := r.Troubles(time.Hour); len(early) > 0 {
		t.Errorf("at once: %v", early)
	}
	testkit.ExpectProblem(t, testkit.ProblemsOf(r.Troubles(0)), problem.VolumeStalled, "a")
}

func TestADeviceInStandbyStandsAloneAndIsFencedOnlyOnceItHasWritten(t *testing.T) {
	first, second := newMachines(t)
	standby, beside := spec("a"), spec("a")
	standby.Standby, beside.Shared = true, true
	first.mapped(standby)
	if _, err := first.Map(t.Context(), beside); !errors.Is(err, backend.ErrExists) {
		t.Errorf("a second device: %v", err)
	}
	first.restart()
	first.until("it works again", first.attached)
	first.end()
	second.mapOnce("a")
	first.restart()
	first.until("it works, as it has not written", first.attached)
	first.kernel.mu.Lock()
	socket := first.kernel.devices[0].sockets[0]
	first.kernel.mu.Unlock()
	must(t, write(socket))
	first.end()
	second.mapOnce("a")
	first.restart()
	first.until("it is fenced", func() bool { return first.Devices()[0].State == StateMoved && first.Devices()[0].Standby })
}

// asOfRelease4 ends the manager, and makes its device one that release 4 has mapped: it has a record instead of a stamp.
func (r *rig) asOfRelease4() {
	r.end()
	all, err := loadState(r.path)
	must(r.t, err)
	d := &all[0]
	d.Stamp, d.Holder = 0, holderKey(attach.ParseIdentity(d.Identity).Volume)
	d.HolderVersion, err = r.shared.PutRecord(r.t.Context(), d.Holder, []byte(d.Backend), 0)
	must(r.t, errors.Join(err, saveState(r.path, all)))
}

func TestADeviceOfRelease4IsJudgedByItsRecord(t *testing.T) {
	for _, want := range []string{StateAttached, StateMoved} {
		t.Run(want, func(t *testing.T) {
			first, second := newMachines(t)
			first.mapped(spec("a"))
			first.asOfRelease4()
			if want == StateMoved {
				second.mapOnce("a")
			}
			first.restart()
			first.until("it is "+want, func() bool { return first.Devices()[0].State == want })
			if all, err := loadState(first.path); err != nil || all[0].Stamp == 0 {
				t.Errorf("it has no stamp: %+v, %v", all, err)
			}
		})
	}
}
