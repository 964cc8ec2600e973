package objects

import (
	"bytes"
	"context"
	"fmt"
	"path/filepath"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// abandonedTimeout is how long a call waits for an abandoned call to the same directory.
const abandonedTimeout = 3 * time.Second

// abandoned has the calls that are still running after their context has ended. It maps a channel, which is closed when
// the call returns, to the call's directory.
var abandoned sync.Map

// interruptible is a directory whose calls end with their context, even if the file system hangs. No call starts while
// an abandoned one runs, so a late write cannot overtake it, and hung threads do not pile up.
type interruptible struct{ dir directory }

func interrupt[T any](ctx context.Context, d directory, call func() (T, error)) (none T, _ error) {
	dir := filepath.Clean(string(d))
	for ended, of := range abandoned.Range {
		if of != dir {
			continue
		}
		select {
		case <-ended.(chan struct{}):
		case <-time.After(abandonedTimeout):
			WatchedCallOf(ctx).unanswered()
			return none, fmt.Errorf("%w: the file system of %s does not answer: check its mount", backend.ErrUnreachable, dir)
		}
	}
	var result T
	var err error
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		result, err = call()
	}()
	select {
	case <-ended:
		if ctx.Err() == nil { // Otherwise the call may have returned without asking the file system.
			WatchedCallOf(ctx).Answered()
		}
		return result, err
	case <-ctx.Done():
		abandoned.Store(ended, dir)
		go func() {
			<-ended
			abandoned.Delete(ended)
		}()
		return none, context.Cause(ctx)
	}
}

func (i interruptible) Put(ctx context.Context, name string, data []byte) error {
	data = bytes.Clone(data) // the write may outlast the call
	_, err := interrupt(ctx, i.dir, func() (any, error) { return nil, i.dir.Put(ctx, name, data) })
	return err
}

func (i interruptible) Delete(ctx context.Context, name string) error {
	_, err := interrupt(ctx, i.dir, func() (any, error) { return nil, i.dir.Delete(ctx, name) })
	return err
}

func (i interruptible) Get(ctx context.Context, name string, off, length int64) ([]byte, error) {
	return interrupt(ctx, i.dir, func() ([]byte, error) { return i.dir.Get(ctx, name, off, length) })
}

func (i interruptible) List(ctx context.Context, dir string) (map[string]int64, error) {
	return interrupt(ctx, i.dir, func() (map[string]int64, error) { return i.dir.List(ctx, dir) })
}

func (i interruptible) namesWith(ctx context.Context, dir, prefix string) ([]string, error) {
	return interrupt(ctx, i.dir, func() ([]string, error) { return i.dir.namesWith(ctx, dir, prefix) })
}

func (i interruptible) subdirs(ctx context.Context, dir string) ([]string, error) {
	return interrupt(ctx, i.dir, func() ([]string, error) { return i.dir.subdirs(ctx, dir) })
}

func (interruptible) Close() {}
