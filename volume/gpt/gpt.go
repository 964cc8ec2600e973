// Package gpt finds the block size for which a disk was partitioned.
//
// A GUID partition table counts in blocks, and has its signature in the second block. A client that is given another
// block size sees no partitions, so every front end takes its default block size from here.
package gpt

import (
	"bytes"
	"context"
	"fmt"
	"time"
)

const (
	signature    = "EFI PART"
	small, large = 512, 4096
	// HeadSize is how much of a disk BlockSize looks at.
	HeadSize = large + int64(len(signature))
	// readTimeout lets a command name the cause before its own deadline.
	readTimeout = 8 * time.Second
)

// BlockSize returns the block size of the table in the first bytes of a disk, or 0 if there is none.
func BlockSize(head []byte) int64 {
	for _, size := range []int{small, large} {
		if len(head) > size && bytes.HasPrefix(head[size:], []byte(signature)) {
			return int64(size)
		}
	}
	return 0
}

// Volumes reads the start of a volume, as gateway.Gateway does.
type Volumes interface {
	Head(ctx context.Context, name string, n int64) ([]byte, error)
}

// BlockSizeOf is BlockSize for a volume. If the volume cannot be read it returns an error, rather than 0.
func BlockSizeOf(ctx context.Context, volumes Volumes, name string) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	head, err := volumes.Head(ctx, name, HeadSize)
	if err != nil {
		return 0, fmt.Errorf("look for a partition table on %q: %w", name, err)
	}
	return BlockSize(head), nil
}
