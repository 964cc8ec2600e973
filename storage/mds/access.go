package mds

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// grant signs g for the caller. It returns nil unless that is a gateway with a certificate.
func (m *MDS) grant(ctx context.Context, g pb.Grant) []byte {
	if to := pb.Caller(ctx); m.sign != nil && to.Role == "gateway" {
		return g.Sign(to, m.sign)
	}
	return nil
}

// checkCaller returns backend.ErrDenied if the calling chunkserver claims the UUID of another one.
func checkCaller(ctx context.Context, uuid string) error {
	if err := backend.CheckChunkserver(pb.Caller(ctx), uuid); err != nil {
		return fmt.Errorf("%w: %w", backend.ErrDenied, err)
	}
	return nil
}

// SpendToken records that a token was used for the key with this hash. The same key may use the token again, because
// the answer may have been lost. Any other key gets backend.ErrDenied.
func (m *MDS) SpendToken(ctx context.Context, id string, key [sha256.Size]byte) error {
	return m.db.Update(ctx, func(tx store.Txn) error {
		before, err := store.GetTokenUse(tx, id)
		if err != nil {
			return err
		}
		if before != nil && !bytes.Equal(before, key[:]) {
			return fmt.Errorf("%w: the token was used before: make one for each server. `curve-nbd cert list` shows who has used it, with a name that ends in %.8s", backend.ErrDenied, id)
		}
		return store.PutTokenUse(tx, id, key[:])
	})
}
