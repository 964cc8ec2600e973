package backend

// This file lets long work of a gateway report its progress to the command that waits for it.

import "context"

type key struct{}

// WithProgress returns a context whose work reports to hear. hear may be called concurrently, and must not block.
func WithProgress(ctx context.Context, hear func(position, total int64)) context.Context {
	return context.WithValue(ctx, key{}, hear)
}

// ReportProgress says that a step has ended, and how many bytes are done. total is 0 if it is unknown.
func ReportProgress(ctx context.Context, position, total int64) {
	if hear, ok := ctx.Value(key{}).(func(position, total int64)); ok {
		hear(position, total)
	}
}
