package main

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"io"
	"runtime/pprof"
	"runtime/trace"
	"strings"
	"sync"
	"testing"
)

//go:noinline
func spin(steps int) {
	var block [4096]byte
	for range steps {
		block[0] = sha256.Sum256(block[:])[0]
	}
}

//go:noinline
func heavyWorker() { spin(60_000) }

// The light goroutines work more in sum, and in the same function.
func TestBusiestGoroutineIsNotTheBusiestFunction(t *testing.T) {
	var recorded bytes.Buffer
	if err := errors.Join(pprof.StartCPUProfile(io.Discard), trace.Start(&recorded)); err != nil {
		t.Fatal(err)
	}
	var all sync.WaitGroup
	all.Go(heavyWorker)
	for range 200 {
		all.Go(func() { spin(400) })
	}
	all.Wait()
	pprof.StopCPUProfile()
	trace.Stop()
	if b, err := busiestIn(&recorded); err != nil || !strings.HasSuffix(b.function, ".heavyWorker") || b.share <= 0 || b.share >= 1 {
		t.Errorf("got %+v, %v", b, err)
	}
}
