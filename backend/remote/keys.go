package remote

import (
	"context"
	"fmt"

	"google.golang.org/grpc"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
)

var (
	_ backend.Encryption = (*Meta)(nil)
	_ backend.StoreKeys  = (*Meta)(nil)
)

// leaderConn sends each unary call to the MDS that leads. It has no streams.
type leaderConn struct {
	grpc.ClientConnInterface
	meta *Meta
}

func (c leaderConn) Invoke(ctx context.Context, method string, request, reply any, options ...grpc.CallOption) error {
	return c.meta.call(ctx, func(ctx context.Context, conn *grpc.ClientConn) error {
		return conn.Invoke(ctx, method, request, reply, options...)
	})
}

// CloneEncrypted implements backend.Encryption.
func (m *Meta) CloneEncrypted(ctx context.Context, snapshot backend.VolumeID, name, pool string, kept bool) (backend.VolumeInfo, error) {
	if err := m.CheckEncryption(ctx); err != nil {
		return backend.VolumeInfo{}, err
	}
	return converted(askPools(ctx, m, pb.PoolsClient.CloneIntoPool,
		&pb.CloneIntoPoolRequest{RequestId: newRequestID(), Snapshot: uint64(snapshot), Name: []byte(name), Pool: pool, Kept: kept, Encrypt: true}))
}

// VolumeKey implements backend.Encryption.
func (m *Meta) VolumeKey(ctx context.Context, id backend.VolumeID) (*backend.VolumeKey, error) {
	reply, err := askService(ctx, m, pb.NewKeysClient, pb.KeysClient.GetVolumeKey, &pb.VolumeKeyRequest{Volume: uint64(id)})
	if err != nil {
		return nil, err
	}
	if len(reply.GetKey()) != len(backend.VolumeKey{}) {
		return nil, fmt.Errorf("%w: the MDS answered with a key of %d bytes", backend.ErrIO, len(reply.GetKey()))
	}
	return (*backend.VolumeKey)(reply.GetKey()), nil
}
