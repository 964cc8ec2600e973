package device

import (
	"cmp"
	"context"
	"fmt"

	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/volume/gpt"
)

// blockSize returns the default block size of a device. A GPT is readable only with the sector size that it was written
// for, so that size wins over the volume's block size. The driver has one number for logical and physical blocks, so
// with 512 Linux does not know that 4 KiB writes are faster.
func blockSize(ctx context.Context, h *gateway.Handle) (int64, error) {
	head := make([]byte, min(gpt.HeadSize, h.Info().Size))
	if err := h.Read(ctx, head, 0); err != nil {
		return 0, fmt.Errorf("look for a partition table: %w", err)
	}
	return cmp.Or(gpt.BlockSize(head), h.Info().BlockSize), nil
}
