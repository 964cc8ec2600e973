package device

import (
	"cmp"
	"context"
	"fmt"

	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/volume/gpt"
)

// blockSize is the default block size of a device: the volume's, unless the volume has a GPT
// that was written for another.
func blockSize(ctx context.Context, h *gateway.Handle) (int64, error) {
	head := make([]byte, min(gpt.HeadSize, h.Info().Size))
	if err := h.Read(ctx, head, 0); err != nil {
		return 0, fmt.Errorf("look for a partition table: %w", err)
	}
	return cmp.Or(gpt.BlockSize(head), h.Info().BlockSize), nil
}
