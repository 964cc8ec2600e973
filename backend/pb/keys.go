package pb

import (
	"context"

	"google.golang.org/grpc"

	"github.com/opencurve/curve-nbd/backend"
)

// KeyStore is what KeyService needs of a backend.
type KeyStore interface {
	backend.StoreKeys
	CheckEncryption(context.Context) error
}

// KeyService serves the calls of service Keys that an MDS and a control socket have in common.
type KeyService struct {
	UnimplementedKeysServer
	// Of is nil if the backend has no encrypted volumes.
	Of KeyStore
}

// CheckEncryption implements KeysServer.
func (s KeyService) CheckEncryption(ctx context.Context, _ *KeyRequest) (*EncryptionChecked, error) {
	if s.Of == nil {
		return nil, backend.ErrNoEncryption
	}
	return &EncryptionChecked{}, s.Of.CheckEncryption(ctx)
}

// ExportKeys implements KeysServer.
func (s KeyService) ExportKeys(ctx context.Context, r *ExportKeysRequest) (*ExportedKeys, error) {
	if s.Of == nil {
		return nil, backend.ErrNoEncryption
	}
	keys, err := s.Of.ExportKeys(ctx, r.GetRotate())
	return &ExportedKeys{Keys: keys}, err
}

// ConfirmExport implements KeysServer.
func (s KeyService) ConfirmExport(ctx context.Context, r *ExportedKeys) (*KeyStatus, error) {
	return s.status(func() (backend.KeyStatus, error) { return s.Of.ConfirmExport(ctx, r.GetKeys()) })
}

// RequireEncryption implements KeysServer.
func (s KeyService) RequireEncryption(ctx context.Context, r *RequireEncryptionRequest) (*KeyStatus, error) {
	return s.status(func() (backend.KeyStatus, error) { return s.Of.RequireEncryption(ctx, r.GetPool(), r.GetRequired()) })
}

// GetKeyStatus implements KeysServer.
func (s KeyService) GetKeyStatus(ctx context.Context, _ *KeyRequest) (*KeyStatus, error) {
	return s.status(func() (backend.KeyStatus, error) { return s.Of.KeyStatus(ctx) })
}

func (s KeyService) status(call func() (backend.KeyStatus, error)) (*KeyStatus, error) {
	if s.Of == nil {
		return nil, backend.ErrNoEncryption
	}
	k, err := call()
	return &KeyStatus{Key: k.Key, Required: k.Required, RequiredIn: k.RequiredIn, Volumes: int64(k.Volumes), Closed: k.Closed}, err
}

// KeyClient is the KeyStore behind a connection.
type KeyClient struct{ keys KeysClient }

// NewKeyClient returns the client for a connection to an MDS or to a control socket.
func NewKeyClient(conn grpc.ClientConnInterface) KeyClient { return KeyClient{NewKeysClient(conn)} }

// CheckEncryption implements KeyStore.
func (c KeyClient) CheckEncryption(ctx context.Context) error {
	_, err := c.keys.CheckEncryption(ctx, &KeyRequest{})
	return err
}

// CheckEncryptionIf is CheckEncryption if encryption is wanted. Call it before every request that has the field encrypt. A
// server of 0.5.0 would ignore that field, and create a plain volume.
func (c KeyClient) CheckEncryptionIf(ctx context.Context, wanted bool) error {
	if !wanted {
		return nil
	}
	return c.CheckEncryption(ctx)
}

// ExportKeys implements KeyStore.
func (c KeyClient) ExportKeys(ctx context.Context, rotate bool) ([]byte, error) {
	reply, err := c.keys.ExportKeys(ctx, &ExportKeysRequest{Rotate: rotate})
	return reply.GetKeys(), err
}

// ConfirmExport implements KeyStore.
func (c KeyClient) ConfirmExport(ctx context.Context, exported []byte) (backend.KeyStatus, error) {
	return keyStatusOf(c.keys.ConfirmExport(ctx, &ExportedKeys{Keys: exported}))
}

// RequireEncryption implements KeyStore.
func (c KeyClient) RequireEncryption(ctx context.Context, pool string, required bool) (backend.KeyStatus, error) {
	return keyStatusOf(c.keys.RequireEncryption(ctx, &RequireEncryptionRequest{Pool: pool, Required: required}))
}

// KeyStatus implements KeyStore.
func (c KeyClient) KeyStatus(ctx context.Context) (backend.KeyStatus, error) {
	return keyStatusOf(c.keys.GetKeyStatus(ctx, &KeyRequest{}))
}

func keyStatusOf(k *KeyStatus, err error) (backend.KeyStatus, error) {
	return backend.KeyStatus{Key: k.GetKey(), Required: k.GetRequired(), RequiredIn: append([]string{}, k.GetRequiredIn()...),
		Volumes: int(k.GetVolumes()), Closed: append([]string{}, k.GetClosed()...)}, err
}
