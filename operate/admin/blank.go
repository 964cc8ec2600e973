package admin

import (
	"bytes"
	"cmp"
	"context"
)

// IsBlank says whether a volume reads as zeros between two offsets. It reads only what is allocated.
func (g Gateway) IsBlank(ctx context.Context, volume string, from, to int64) (bool, error) {
	e, err := g.open(ctx, volume)
	if err != nil {
		return false, err
	}
	defer e.Close(ctx)
	buffer := make([]byte, 1<<20)
	for to = min(to, e.Size()); from < to; {
		length, zeros, err := e.Extent(ctx, from)
		if err != nil {
			return false, err
		}
		if !zeros {
			length = min(length, to-from, int64(len(buffer)))
			if err := e.ReadAt(ctx, buffer[:length], from); err != nil || bytes.Count(buffer[:length], []byte{0}) != int(length) {
				return false, err
			}
		}
		from += length
	}
	return true, nil
}

// WriteHead writes data to the start of a volume, durably.
func (g Gateway) WriteHead(ctx context.Context, volume string, data []byte) error {
	e, err := g.open(ctx, volume)
	if err != nil {
		return err
	}
	if err := cmp.Or(e.WriteAt(ctx, data, 0), e.Flush(ctx)); err != nil {
		e.Abandon()
		return err
	}
	return e.Close(ctx)
}
