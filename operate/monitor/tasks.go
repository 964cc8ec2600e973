package monitor

import (
	"cmp"
	"context"
	"time"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/operate/admin"
)

// taskLoader estimates the time left from the progress of a task since it was first seen running.
func (m *Monitor) taskLoader() func(context.Context) ([]taskView, error) {
	type sighting struct {
		at       time.Time
		position int64
	}
	var first map[string]sighting
	return func(ctx context.Context) ([]taskView, error) {
		list, err := admin.Call(ctx, m.own(), func(ctx context.Context, gw *control.Client) (*controlpb.TaskList, error) {
			return gw.Tasks().ListTasks(ctx, &controlpb.ListTasksRequest{})
		})
		tasks, running := []taskView{}, map[string]sighting{}
		for _, t := range api.TasksOf(list) {
			left := 0.0
			if t.State == string(task.Running) {
				s := cmp.Or(first[t.ID], sighting{time.Now(), t.PositionBytes})
				running[t.ID] = s
				if t.PositionBytes > s.position && t.TotalBytes > t.PositionBytes {
					left = 1 + time.Since(s.at).Seconds()*float64(t.TotalBytes-t.PositionBytes)/float64(t.PositionBytes-s.position)
				}
			}
			tasks = append(tasks, taskView{t, int64(left)})
		}
		first = running
		return tasks, err
	}
}
