package lazyimport

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"
)

// spreadSamples is how many blocks are sampled at even distances.
const spreadSamples = 31

// fingerprint recognizes the disk behind an export. It finds mistakes, such as another image on the same port or a
// file system that was mounted again. It cannot find every write.
type fingerprint struct {
	Size int64 `json:"size"`
	// Head is the SHA-256 of the first block, which has the partition table or the superblock of ext4 and XFS.
	Head string `json:"head"`
	// Identity names store and volume if the server is a gateway of ours.
	Identity string `json:"identity,omitempty"`
	// Description and Samples, the SHA-256 of the blocks at sampleOffsets, stand in for a missing identity. A gateway
	// is not sampled, because the replicas of CurveBS may differ in blocks that were never written.
	Description string `json:"description,omitempty"`
	Samples     string `json:"samples,omitempty"`
}

// changedError says how an export differs from its fingerprint.
type changedError struct{ how string }

func (e *changedError) Error() string { return e.how }

func changed(format string, args ...any) error { return &changedError{fmt.Sprintf(format, args...)} }

// sampleOffsets begins with the superblock of btrfs, the usual start of a first partition, and the second GPT. A change
// needs a new originFormat.
func sampleOffsets(size int64) []int64 {
	offsets := []int64{64 << 10, 1 << 20, roundDown(size-1, blockSize)}
	for i := range int64(spreadSamples) {
		offsets = append(offsets, roundDown(size/(spreadSamples+2)*(i+1), blockSize))
	}
	return slices.DeleteFunc(offsets, func(off int64) bool { return off >= size })
}

func hashBlocks(ctx context.Context, c *connection, offsets ...int64) (string, error) {
	blocks := make([][]byte, len(offsets))
	reads, ctx := errgroup.WithContext(ctx)
	for i, off := range offsets {
		reads.Go(func() (err error) {
			blocks[i], err = c.read(ctx, off, min(off+blockSize, c.size))
			return err
		})
	}
	err := reads.Wait()
	return fmt.Sprintf("%x", sha256.Sum256(slices.Concat(blocks...))), err
}

func takeFingerprint(ctx context.Context, c *connection) (f fingerprint, err error) {
	f = fingerprint{Size: c.size, Identity: c.about.Identity}
	if f.Head, err = hashBlocks(ctx, c, 0); err == nil && f.Identity == "" {
		f.Description = c.about.Description
		f.Samples, err = hashBlocks(ctx, c, sampleOffsets(c.size)...)
	}
	return f, err
}

// check returns a *changedError if the connection leads to another disk.
func (f fingerprint) check(ctx context.Context, c *connection) error {
	switch {
	case c.size != f.Size:
		return changed("it has %d bytes, and had %d", c.size, f.Size)
	case f.Identity != "" && c.about.Identity != f.Identity:
		return changed("its identity is %.100q, and was %.100q", c.about.Identity, f.Identity)
	case f.Identity == "" && c.about.Description != f.Description:
		return changed("its description is %.100q, and was %.100q", c.about.Description, f.Description)
	}
	if err := f.checkHead(ctx, c); err != nil || f.Identity != "" {
		return err
	}
	samples, err := hashBlocks(ctx, c, sampleOffsets(c.size)...)
	if err == nil && samples != f.Samples {
		return changed("sampled blocks have changed, so it is another disk or was written to")
	}
	return err
}

// checkHead compares only the first block, which costs one small read.
func (f fingerprint) checkHead(ctx context.Context, c *connection) error {
	head, err := hashBlocks(ctx, c, 0)
	if err == nil && head != f.Head {
		return changed("its first block has changed, so it is another disk or was written to")
	}
	return err
}
