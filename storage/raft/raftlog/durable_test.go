package raftlog_test

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

func TestEntryDoesNotWaitForTheSyncOfALaterOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fsys := newMachine(crashfs.Options{})
		l := mustOpen(t, fsys, smallOptions())
		defer l.Close()
		synctest.Wait()
		syncs, durable := make(chan struct{}), make(chan error, 2)
		defer close(syncs)
		fsys.OnCall(func(c crashfs.Call) error {
			if c.Op == crashfs.OpSyncData && strings.HasSuffix(c.Path, ".segment") {
				<-syncs
			}
			return nil
		})
		g := l.Group(1)
		for index := uint64(1); index <= 2; index++ {
			if err := g.StoreLog(entry(index, 100)); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		go func() { durable <- g.WaitDurable(1) }()
		go func() { durable <- g.WaitDurable(2) }()
		for done := range 3 {
			synctest.Wait()
			if len(durable) != done {
				t.Fatalf("%d entries are durable after %d syncs", len(durable), done)
			}
			if done < 2 {
				syncs <- struct{}{}
			}
		}
	})
}
