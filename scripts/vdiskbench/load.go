package main

import (
	"context"
	cryptorand "crypto/rand"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/docker/go-units"
	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/gateway/vdisk"
)

// maxMemory bounds the buffers of all requests in flight, and maxDepth their number.
const maxMemory, maxDepth = 1 << 30, 4096

// load is what to measure.
type load struct {
	write, random bool
	block, span   int64
	depth         int
	duration      time.Duration
}

// parseLoad reads read|write rand|seq BLOCK DEPTH SECONDS SPAN.
func parseLoad(args []string) (l load, err error) {
	l.write, l.random = args[0] == "write", args[1] == "rand"
	var errs [4]error
	l.block, errs[0] = units.RAMInBytes(args[2])
	l.depth, errs[1] = strconv.Atoi(args[3])
	l.duration, errs[2] = time.ParseDuration(args[4] + "s")
	l.span, errs[3] = units.RAMInBytes(args[5])
	switch err := errors.Join(errs[:]...); {
	case !l.write && args[0] != "read", !l.random && args[1] != "seq":
		return l, fmt.Errorf("%s %s: want read or write, then rand or seq", args[0], args[1])
	case err != nil:
		return l, err
	case l.block <= 0 || l.depth <= 0 || l.duration <= 0 || l.span < l.block:
		return l, errors.New("BLOCK, DEPTH and SECONDS must be above 0, and SPAN at least one block")
	case l.depth > maxDepth || l.block > maxMemory/int64(l.depth):
		return l, fmt.Errorf("DEPTH may be %d at most, and BLOCK times DEPTH %d", maxDepth, maxMemory)
	}
	return l, nil
}

// result counts completed IO.
type result struct {
	block int64
	began time.Time

	mu    sync.Mutex // guards all below
	count int64
	// last is when the last IO was complete, since began.
	last, longestGap time.Duration
}

func (r *result) completed() {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Since(r.began)
	r.count, r.last, r.longestGap = r.count+1, now, max(r.longestGap, now-r.last)
}

func (r *result) String() string {
	iops := float64(r.count) / max(r.last, 1).Seconds()
	return fmt.Sprintf("%.0f IOPS, %.1f MiB/s, longest gap %.1f ms", iops, iops*float64(r.block)/(1<<20), r.longestGap.Seconds()*1000)
}

// run keeps depth requests in flight, each on a goroutine, until the time is over or ctx ends.
func (l load) run(ctx context.Context, disk *vdisk.Disk) (*result, error) {
	if size, err := disk.Size(); err != nil {
		return nil, err
	} else if l.span > size {
		return nil, fmt.Errorf("SPAN is %d bytes, but the volume has only %d", l.span, size)
	}
	// One read before the clock starts: the first request waits until earlier owners are fenced.
	if _, err := disk.ReadAt(make([]byte, 1), 0); err != nil {
		return nil, err
	}
	do := disk.ReadAt
	if l.write {
		do = disk.WriteAt
	}
	buffers := make([]byte, l.block*int64(l.depth))
	cryptorand.Read(buffers)
	r := &result{block: l.block, began: time.Now()}
	ctx, cancel := context.WithTimeout(ctx, l.duration)
	defer cancel()
	workers, ctx := errgroup.WithContext(ctx)
	var next atomic.Int64
	for i := range int64(l.depth) {
		workers.Go(func() error {
			for blocks := l.span / l.block; ctx.Err() == nil; r.completed() {
				at := (next.Add(1) - 1) % blocks
				if l.random {
					at = rand.Int64N(blocks)
				}
				if _, err := do(buffers[i*l.block:][:l.block], at*l.block); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return r, workers.Wait()
}
