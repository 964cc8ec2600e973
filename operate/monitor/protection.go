package monitor

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/operate/admin"
)

// askBackups makes a call of backups.proto as a command would, and decodes the answer.
func askBackups[T any](ctx context.Context, gw admin.Gateway, call func(context.Context, controlpb.BackupsClient) (*controlpb.Document, error)) (T, error) {
	return admin.Call(ctx, gw, func(ctx context.Context, c *control.Client) (answer T, err error) {
		document, err := call(ctx, c.Backups())
		if err != nil {
			return answer, err
		}
		err = json.Unmarshal(document.Json, &answer)
		return answer, err
	})
}

// schedulesByVolume has the schedules of the volumes that have some.
type schedulesByVolume map[backend.VolumeID][]api.Schedule

func (m *Monitor) loadSchedules(ctx context.Context) (schedulesByVolume, error) {
	list, err := askBackups[[]api.Schedule](ctx, m.own(), func(ctx context.Context, c controlpb.BackupsClient) (*controlpb.Document, error) {
		return c.ListSchedules(ctx, &controlpb.ScheduleRequest{})
	})
	all := schedulesByVolume{}
	for _, s := range list {
		if id := backend.VolumeID(s.VolumeID); id != 0 { // That of a directory has copies in its volumes.
			all[id] = append(all[id], s)
		}
	}
	return all, err
}

// protects reports whether something keeps making copies of a volume: a schedule or a mirror.
func (all schedulesByVolume) protects(v *backend.VolumeInfo) bool {
	return len(all[v.ID]) > 0 || v.Mirror != ""
}

// scheduleList lists the schedules, beginning with those whose last turn has failed.
func (m *Monitor) scheduleList(ctx context.Context, q query) (listView[api.Schedule], error) {
	all := m.schedules.latest(ctx, q.fresh)
	var chosen []api.Schedule
	for _, ofVolume := range all.value {
		if q.chooses(ofVolume[0].Volume) {
			chosen = append(chosen, ofVolume...)
		}
	}
	slices.SortFunc(chosen, func(a, b api.Schedule) int {
		return cmp.Or(trueFirst(a.Error != "", b.Error != ""), cmp.Compare(a.Volume, b.Volume), cmp.Compare(a.Target, b.Target))
	})
	return listOf(chosen, q, all)
}

// mirrors lists the mirrors: first those with an error, then those that are not ok.
func (m *Monitor) mirrors(ctx context.Context, q query) (listView[api.Mirror], error) {
	c := m.catalog.latest(ctx, q.fresh)
	var chosen []api.Mirror
	listed := map[string]bool{}
	for i := range c.value.volumes {
		v := &c.value.volumes[i]
		if listed[v.Mirror] || !q.chooses(v.Name) {
			continue
		}
		listed[v.Mirror] = true
		if mirror := m.mirrorOf(v); mirror != nil {
			chosen = append(chosen, *mirror)
		}
	}
	slices.SortStableFunc(chosen, func(a, b api.Mirror) int {
		return cmp.Or(trueFirst(a.Error != "", b.Error != ""), trueFirst(a.State != "ok", b.State != "ok"), trueFirst(a.State != "copying", b.State != "copying"))
	})
	return listOf(chosen, q, c)
}

func (m *Monitor) mirrorOf(v *backend.VolumeInfo) *api.Mirror {
	if m.Mirror == nil || v.Mirror == "" {
		return nil
	}
	return m.Mirror(v.Mirror)
}

// trueFirst compares two conditions for sorting.
func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}
