package mds_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/testkit"
)

func setTenant(t *testing.T, m *mds.MDS, name string, tenant backend.Tenant) error {
	tenant.Format = backend.TenantFormat
	_, err := records.Update(t.Context(), m, backend.TenantRecords+name, func(backend.Record) ([]byte, error) { return json.Marshal(tenant) })
	return err
}

// A refused call is repeated at an MDS with the same history and no quota, where it must exceed the quota.
func TestQuotaRefusesExactlyWhatWouldExceedIt(t *testing.T) {
	quota, ctx, refusals := backend.Amounts{Bytes: 10 << 20, Volumes: 5, Snapshots: 3}, t.Context(), map[int]int{}
	exceeds := func(m *mds.MDS) bool {
		var has backend.Amounts
		volumes, _ := m.Volumes(ctx, "")
		bin, _ := m.Recycled(ctx)
		versions, _ := m.Versions(ctx)
		for _, v := range append(volumes, bin...) {
			if backend.TopDirectory(v.Name) == "acme" {
				has.Bytes += v.Size
				has.Volumes++
				has.Snapshots += int64(len(versions[v.ID].Snapshots))
				if versions[v.ID].Clone { // Its base is listed like a snapshot.
					has.Snapshots--
				}
			}
		}
		return has.Bytes > quota.Bytes || has.Volumes > quota.Volumes || has.Snapshots > quota.Snapshots
	}
	call := func(m *mds.MDS, seed uint64) (kind int, err error) {
		dice := rand.New(rand.NewPCG(seed, 0))
		name := func() string { return fmt.Sprint([]string{"acme/", "acme/", "acme2/"}[dice.IntN(3)], dice.IntN(5)) }
		one, other, size := name(), name(), int64(1+dice.IntN(4))<<20
		v, _ := m.Volume(ctx, one)
		bin, _ := m.Recycled(ctx)
		switch kind = dice.IntN(9); {
		case kind <= 1:
			_, err = m.CreateVolume(ctx, backend.VolumeSpec{Name: one, Size: size})
		case kind == 2:
			_, err = m.ResizeVolume(ctx, one, v.Size+size)
		case kind == 3:
			_, err = m.RenameVolume(ctx, v.ID, other)
		case kind == 4:
			_, err = m.RemoveVolume(ctx, one)
		case kind == 5 && len(bin) > 0:
			_, err = m.RecoverVolume(ctx, bin[0].ID, other)
		case kind == 6:
			_, err = m.CloneVolume(ctx, v.ID.At(1), other)
		default:
			var begun []backend.VolumeInfo
			if begun, err = m.BeginSnapshots(ctx, []string{fmt.Sprint(one, "@", seed)}); err == nil {
				err = m.FinishSnapshots(ctx, []backend.VolumeID{begun[0].ID})
			}
		}
		return kind, err
	}
	replay := func(limit backend.Amounts, history []uint64) *mds.MDS {
		m := newMDS(t, store.NewMemory(), mds.Options{Log: quiet})
		testkit.Must(t, setTenant(t, m, "acme", backend.Tenant{Quota: limit}))
		for _, seed := range history {
			_, _ = call(m, seed)
		}
		return m
	}
	for run := range uint64(20) {
		m, accepted := replay(quota, nil), []uint64{}
		for seed := 1000 * run; seed < 1000*run+80; seed++ {
			switch kind, err := call(m, seed); {
			case exceeds(m):
				t.Fatalf("call %d of kind %d exceeds the quota", seed, kind)
			case err == nil:
				accepted = append(accepted, seed)
			case errors.Is(err, backend.ErrNoSpace):
				refusals[kind]++
				if free := replay(backend.Amounts{}, accepted); errorOf(call(free, seed)) == nil && !exceeds(free) {
					t.Fatalf("call %d of kind %d fits, but: %v", seed, kind, err)
				}
			}
		}
	}
	for _, kind := range []int{0, 2, 3, 5, 6, 8} {
		if refusals[kind] == 0 {
			t.Errorf("no call of kind %d has met the quota", kind)
		}
	}
}

func TestTenantGivesItsQoSAndKeepsItsVolumes(t *testing.T) {
	ctx, m := t.Context(), newMDS(t, store.NewMemory(), mds.Options{Log: quiet})
	create := func(name string, iops int64) backend.VolumeID {
		v, err := m.CreateVolume(ctx, backend.VolumeSpec{Name: name, Size: 1 << 20, QoS: backend.QoS{IOPS: iops}})
		testkit.Must(t, err)
		return v.ID
	}
	expect := func(want string) {
		t.Helper()
		all, _ := m.Volumes(ctx, "")
		got := ""
		for _, v := range all {
			got += fmt.Sprint(v.Name, "=", v.QoS.IOPS, " ")
		}
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	old, top := create("acme/old", 0), create("top", 0)
	create("acme/own", 7)
	testkit.Must(t, setTenant(t, m, "acme", backend.Tenant{QoS: backend.QoS{IOPS: 100}}))
	create("acme/sub/new", 0)
	expect("acme/old=100 acme/own=7 acme/sub/new=100 top=0 ")
	testkit.Must(t, errorOf(m.SetQoS(ctx, "acme/old", backend.QoS{IOPS: 100, BPS: 1 << 20})))
	testkit.Must(t, setTenant(t, m, "acme", backend.Tenant{QoS: backend.QoS{IOPS: 200}}))
	if err := setTenant(t, m, "top", backend.Tenant{}); !errors.Is(err, backend.ErrExists) {
		t.Errorf("a tenant with the name of a volume: %v", err)
	}
	testkit.Must(t, errorOf(m.RenameVolume(ctx, top, "acme/top")))
	testkit.Must(t, errorOf(m.SetQoS(ctx, "acme/own", backend.QoS{})))
	expect("acme/old=200 acme/own=200 acme/sub/new=200 acme/top=200 ")

	if _, err := m.RenameVolume(ctx, old, "rival/old"); !errors.Is(err, backend.ErrInvalid) {
		t.Errorf("a rename out of the tenant: %v", err)
	}
	testkit.Must(t, errorOf(m.RemoveVolume(ctx, "acme/old")))
	if _, err := m.RecoverVolume(ctx, old, "old"); !errors.Is(err, backend.ErrInvalid) {
		t.Errorf("a recovery out of the tenant: %v", err)
	}
	testkit.Must(t, setTenant(t, m, "empty", backend.Tenant{}))
	if _, err := m.CreateVolume(ctx, backend.VolumeSpec{Name: "empty", Size: 1}); !errors.Is(err, backend.ErrExists) {
		t.Errorf("a volume with the name of a tenant: %v", err)
	}
}

func FuzzDecodeTenant(f *testing.F) {
	f.Add([]byte(`{"format":1,"quota":{"bytes":1,"volumes":2,"snapshots":3},"qos":{"iops":4},"backup_to":"nas","removed":true}`))
	f.Add([]byte(`{"format":1,"quota":{"bytes":-1}}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		tenant, err := backend.DecodeTenant(backend.Record{Key: backend.TenantRecords + "acme", Data: data})
		if err == nil && (tenant.Quota.Bytes < 0 || store.CheckQoS(tenant.QoS) != nil) || err != nil && !errors.Is(err, backend.ErrInvalid) {
			t.Errorf("%+v, %v", tenant, err)
		}
	})
}
