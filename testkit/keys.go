package testkit

import (
	"context"

	"github.com/opencurve/curve-nbd/backend"
)

// ExportKeys does what `key export` does, or `key rotate`, and returns the content of the file.
func ExportKeys(ctx context.Context, store backend.StoreKeys, rotate bool) ([]byte, error) {
	exported, err := store.ExportKeys(ctx, rotate)
	if err == nil {
		_, err = store.ConfirmExport(ctx, exported)
	}
	return exported, err
}
