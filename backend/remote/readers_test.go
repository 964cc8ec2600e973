package remote

import (
	"context"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

// silentResolver keeps a client from connecting.
type silentResolver struct{ Resolver }

func (silentResolver) Server(ctx context.Context, _ backend.ServerID) (backend.ServerInfo, error) {
	<-ctx.Done()
	return backend.ServerInfo{}, ctx.Err()
}

func TestReadsLeaveTheNearReplicaOnlyWhenItIsBusy(t *testing.T) {
	const leader, near = 1, 2
	c := NewChunks(silentResolver{}, Options{})
	defer c.Close()
	c.server(near).offer.Store(&offer{near: true})
	for _, read := range []struct {
		bytes    int64
		inFlight int32
		want     backend.ServerID
	}{
		{4 << 10, 0, near}, {4 << 10, 32, near}, {4 << 10, 64, leader},
		{1 << 20, 15, near}, {1 << 20, 16, leader},
	} {
		c.server(near).reads.inFlight.Store(read.inFlight)
		if got, _ := c.ChooseReader(leader, []backend.ServerID{leader, near}, 0, read.bytes); got != read.want {
			t.Errorf("%+v goes to %v", read, got)
		}
	}
}
