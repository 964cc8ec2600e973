//go:build !quick

package e2e

import (
	"context"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/audit"
)

// connect opens a device until the end of the test.
func connect(t *testing.T, open func(ctx context.Context) (audit.Device, error)) audit.Device {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	d, err := open(ctx)
	must(t, err)
	t.Cleanup(func() { d.Close() })
	return d
}

// pending is a request that may take long.
type pending struct {
	done chan struct{} // closed when the others are set
	err  error
	took time.Duration
}

func begin(do func() error) *pending {
	p := &pending{done: make(chan struct{})}
	begun := time.Now()
	go func() {
		p.err = do()
		p.took = time.Since(begun)
		close(p.done)
	}()
	return p
}

// beginWrite writes a block of zeros.
func beginWrite(d audit.Device, off int64) *pending {
	return begin(func() error { return d.Write(context.Background(), make([]byte, audit.BlockBytes), off) })
}

func (p *pending) over() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// wait returns how the request ended.
func (p *pending) wait(t *testing.T) error {
	t.Helper()
	select {
	case <-p.done:
	case <-time.After(testTimeout):
		t.Fatalf("a request is not over after %v", testTimeout)
	}
	return p.err
}
