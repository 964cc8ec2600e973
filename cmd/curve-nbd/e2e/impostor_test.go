//go:build !quick

package e2e

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// otherDirectory makes every chunkserver an impostor: it has id and address, but not this UUID.
type otherDirectory struct{ *remote.Meta }

func (o otherDirectory) Server(ctx context.Context, id backend.ServerID) (backend.ServerInfo, error) {
	info, err := o.Meta.Server(ctx, id)
	info.UUID = backend.UUIDOf(nil)
	return info, err
}

var _ = tier.Add(TestAChunkserverCannotPoseAsAnother, tier.Faults)

func TestAChunkserverCannotPoseAsAnother(t *testing.T) {
	t.Parallel()
	const refusal = "does not have the data directory"
	f := startFleet(t, fleetOptions{copysets: 1, anonymous: true})
	victim, err := f.meta.Server(t.Context(), 1)
	must(t, err)
	thief, err := remote.DialMeta([]string{f.mds.listen}, remote.MetaOptions{CallTimeout: testTimeout, Dialer: dialAs(t, pki.Chunkserver, pki.MDS)})
	must(t, err)
	defer thief.Close()
	_, registering := thief.Register(t.Context(), victim)
	_, reporting := thief.Heartbeat(t.Context(), backend.Report{Server: victim.ID, UUID: victim.UUID})
	for _, err := range []error{registering, reporting} {
		if !errors.Is(err, backend.ErrDenied) || !strings.Contains(err.Error(), refusal) {
			t.Errorf("the MDS says %v", err)
		}
	}
	g := &rawGateway{chunks: remote.NewChunks(otherDirectory{f.meta}, remote.Options{Dial: dialAs(t, pki.Gateway, pki.Chunkserver)}), done: make(chan struct{}, 1)}
	defer g.chunks.Close()
	f.await("a gateway that refuses the impostor", func(context.Context) bool {
		op := backend.Op{Kind: backend.OpRead, Server: victim.ID, Volume: 1, Epoch: 1, Chunk: backend.ChunkRef{Copyset: 1, ID: 1, Size: 1 << 20}, Done: g}
		g.chunks.Submit(&op)
		<-g.done
		if !errors.Is(op.Err, backend.ErrUnreachable) {
			t.Fatalf("a read at the impostor: %v", op.Err)
		}
		return strings.Contains(op.Err.Error(), refusal)
	})
}
