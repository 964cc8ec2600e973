package control

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/gateway/volumetask"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/testkit"
)

func TestTenantHasFewUnfinishedTasks(t *testing.T) {
	b, err := embedded.Open(t.TempDir(), embedded.Options{})
	testkit.Must(t, err)
	defer b.Close()
	g, runner := gateway.New(b.Meta(), b.Chunks(), gateway.Options{}), task.New(b.Meta(), task.Options{}) // It runs no task.
	defer g.Close(t.Context())
	s := NewServer(g, nil, nil, nil)
	s.AddLayers(g, volumetask.New(g, runner))
	remote := Remote{Server: s, Gateway: g, Tasks: runner}
	_, err = g.CreateVolume(t.Context(), backend.VolumeSpec{Name: "image", Size: 1 << 20})
	testkit.Must(t, err)
	for _, tenant := range []string{"acme", "rival"} {
		testkit.Must(t, g.ChangeTenant(t.Context(), tenant, func(*backend.Tenant) error { return nil }))
		for i := range tasksAtOnce + 1 {
			name := fmt.Sprint(tenant, "/v", i)
			_, err := g.CloneAs(t.Context(), "image", backend.VolumeSpec{Name: name})
			testkit.Must(t, err)
			_, err = remote.Call(t.Context(), backend.RemoteCaller{Role: "tenant", Name: fmt.Sprint(tenant, ".", i)}, "StartFlatten", func(req proto.Message) error {
				req.(*pb.GetVolumeRequest).Name = []byte(name)
				return nil
			})
			if i < tasksAtOnce && err != nil || i == tasksAtOnce && !errors.Is(pb.ServiceError(err), backend.ErrBusy) {
				t.Errorf("the flatten of %s: %v", name, err)
			}
		}
	}
}

func TestCallerHasFewRequestsAtOnce(t *testing.T) {
	s, by := new(Remote), backend.RemoteCaller{Role: "tenant", Name: "acme"}
	var done func()
	for range callsAtOnce {
		var err error
		done, err = s.BeginRequest(by)
		testkit.Must(t, err)
	}
	if _, err := s.BeginRequest(by); !errors.Is(err, backend.ErrOverload) {
		t.Errorf("one more: %v", err)
	}
	done()
	_, err := s.BeginRequest(by)
	testkit.Must(t, err)
}

func TestCallWithoutATimeoutEndsWhenItMakesNoProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := ContextOf(httptest.NewRequestWithContext(t.Context(), http.MethodPost, CallPath+"GetUsage", nil))
		defer cancel()
		began := time.Now()
		_, err := new(attendedTasks).intercept(ctx, nil, nil, func(ctx context.Context, _ any) (any, error) {
			time.Sleep(stallTimeout / 2)
			backend.ReportProgress(ctx, 1, 2)
			<-ctx.Done()
			return nil, ctx.Err()
		})
		if took := time.Since(began); !errors.Is(err, backend.ErrUnreachable) || took != stallTimeout*3/2 {
			t.Errorf("after %v: %v", took, err)
		}
	})
}

func TestReadOnlyGatewayTakesNoRemoteChange(t *testing.T) {
	for _, row := range Rows() {
		_, err := (&Remote{ReadOnly: true}).authorize(t.Context(), backend.RemoteCaller{Role: "admin"}, string(row.Name()), new(pb.GetVolumeRequest).ProtoReflect())
		if (err == nil) != row.ForViewers {
			t.Errorf("%s: %v", row.Name(), err)
		}
	}
}
