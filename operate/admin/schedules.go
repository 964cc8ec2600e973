package admin

import (
	"context"
	"encoding/json"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// Schedules is OwnSchedules for a remark. It returns none if the gateway cannot list them.
func Schedules(ctx context.Context, g Gateway, volume string) []api.Schedule {
	all, _ := OwnSchedules(ctx, g, volume)
	return all
}

// OwnSchedules returns the schedules of a volume, without those that it inherits.
func OwnSchedules(ctx context.Context, g Gateway, volume string) (all []api.Schedule, err error) {
	err = g.Ask(ctx, func(deadline context.Context, gw *control.Client) error {
		answer, err := gw.Backups().ListSchedules(deadline, &controlpb.ScheduleRequest{Volume: volume})
		if err != nil || volume == "" {
			return err
		}
		return json.Unmarshal(answer.Json, &all)
	})
	return slices.DeleteFunc(all, func(s api.Schedule) bool { return s.Inherited }), err
}

// Makes says what schedules make, as in "snapshots and backups to nas".
func Makes(schedules ...api.Schedule) string {
	var all []string
	for _, s := range schedules {
		if s.Target == "" {
			all = append(all, "snapshots")
		} else {
			all = append(all, "backups to "+s.Target)
		}
	}
	return strings.Join(all, " and ")
}
