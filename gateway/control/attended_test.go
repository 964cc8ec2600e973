package control

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/opencurve/curve-nbd/backend"
)

func FuzzDecodeAttended(f *testing.F) {
	f.Add(`{"id":"1","kind":"du","patience":5}`)
	f.Fuzz(func(t *testing.T, header string) {
		if a, err := decodeAttended(header); err == nil && (a.ID == "" || a.Timeout < 0) {
			t.Fatalf("accepted %+v", a)
		}
	})
}

func TestAttendedTaskLivesWhileItMakesProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var all attendedTasks
		header, _ := metadata.FromOutgoingContext(Attended{ID: "1", Timeout: time.Minute}.Context(t.Context()))
		_, err := all.intercept(metadata.NewIncomingContext(t.Context(), header), nil, nil, func(ctx context.Context, _ any) (any, error) {
			for i := range int64(10) {
				time.Sleep(50 * time.Second)
				backend.ReportProgress(ctx, i, 10)
			}
			if listed := all.list(); ctx.Err() != nil || len(listed) != 1 || listed[0].Position != 9 {
				t.Errorf("while it works: %+v, %v", listed, ctx.Err())
			}
			<-ctx.Done()
			return nil, ctx.Err()
		})
		if !errors.Is(err, backend.ErrUnreachable) || len(all.list()) != 0 {
			t.Errorf("after a stall: %v, and %+v listed", err, all.list())
		}
	})
}
