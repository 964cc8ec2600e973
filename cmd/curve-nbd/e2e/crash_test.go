package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/testkit/audit"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

const (
	crashBlock   = audit.BlockBytes
	crashBlocks  = 16384 // 64 MiB
	crashWorkers = 4     // connections, each with blocks of its own
)

// crashLoad writes, zeroes, trims and flushes a worker's share of the blocks until
// the connection breaks.
func crashLoad(l *audit.Log, conn *client.Conn, worker int, rnd *rand.Rand) error {
	const share = crashBlocks / crashWorkers
	data := make([]byte, 32*crashBlock)
	for {
		n := 1 + rnd.IntN(1<<rnd.IntN(6))
		block := int64(worker*share + rnd.IntN(share-n))
		var flags client.CommandFlags
		if rnd.IntN(8) == 0 {
			flags = client.FlagFUA
		}
		change, err := crashChange(l, conn, uint32(worker), block, data[:n*crashBlock], flags, rnd.IntN(20))
		if err != nil {
			return err
		}
		if change.Blocks == 0 {
			continue
		}
		if err := l.Acknowledge(change, flags != 0); err != nil {
			return err
		}
	}
}

// crashChange makes one change, or flushes, which is no Change.
func crashChange(l *audit.Log, conn *client.Conn, worker uint32, block int64, data []byte, flags client.CommandFlags, kind int) (change audit.Change, err error) {
	ctx := context.Background()
	off, length := uint64(block)*crashBlock, uint64(len(data))
	switch kind {
	case 0:
		barrier := l.Flush()
		if err := conn.Flush(ctx); err != nil {
			return change, err
		}
		return change, l.Flushed(barrier)
	case 1, 2:
		if change, err = l.Zero(worker, block, len(data)/crashBlock); err != nil {
			return change, err
		}
		if kind == 1 {
			return change, conn.WriteZeroes(ctx, off, length, flags)
		}
		return change, conn.Trim(ctx, off, length, flags)
	}
	if change, err = l.Write(worker, block, data); err != nil {
		return change, err
	}
	return change, conn.Write(ctx, data, off, flags)
}

var _ = tier.Add(TestFlushedBlocksSurviveKill9, tier.Quick, tier.Faults)

// rotBlock changes a byte of each block with that content in a data directory that is not in use.
func rotBlock(t *testing.T, dataDir string, block []byte) {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dataDir, "chunks", "*", "*"))
	must(t, err)
	hit := false
	for _, path := range files {
		data, err := os.ReadFile(path)
		must(t, err)
		if at := bytes.Index(data, block); at >= 0 {
			hit = true
			must(t, flipByte(path, int64(at)+9))
		}
	}
	if !hit {
		t.Fatalf("no such block in %q", files)
	}
}

// TestFlushedBlocksSurviveKill9 kills the gateway under load again and again. Each time, a block rots beside those that are
// being written. Its read must fail, and no other. CURVE_TEST_KILLS sets the number of kills.
func TestFlushedBlocksSurviveKill9(t *testing.T) {
	t.Parallel()
	kills := tier.Size(3, 10)
	if s := os.Getenv("CURVE_TEST_KILLS"); s != "" {
		kills, _ = strconv.Atoi(s)
	}
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d, %d kills", seed, kills)
	rnd := rand.New(rand.NewPCG(seed, 0))
	dataDir := t.TempDir()
	log, err := audit.NewLog(audit.LogOptions{Blocks: crashBlocks, Seed: seed, Cached: true})
	must(t, err)
	var rotten uint64
	for kill := range kills + 1 {
		g := serve(t, nil, "--data-dir", dataDir, "--nbd-listen", "unix:"+socketDir(t)+"/nbd.sock")
		if kill == 0 {
			g.must("volume", "create", "crash", "--size", strconv.Itoa(crashBlocks*crashBlock))
		}
		checker := g.open("crash")
		if kill > 0 {
			if err := checker.Read(t.Context(), make([]byte, crashBlock), rotten, 0); !errors.Is(err, backend.ErrIO) {
				t.Fatalf("after kill %d, the read of the rotten block ends with %v", kill, err)
			}
			must(t, checker.WriteZeroes(t.Context(), rotten, crashBlock, client.FlagFUA))
		}
		if err := audit.RecoverAll(t.Context(), log, nbdDevice{checker}); err != nil {
			t.Fatalf("after kill %d: %v", kill, err)
		}
		if kill == kills {
			return
		}
		// No worker changes the last block of its share.
		rotten = uint64(1+rnd.IntN(crashWorkers))*crashBlocks/crashWorkers*crashBlock - crashBlock
		doomed := bytes.Repeat(fmt.Appendf(nil, "doomed %9d", kill), crashBlock/16)
		must(t, checker.Write(t.Context(), doomed, rotten, 0))
		var workers sync.WaitGroup
		for w := range crashWorkers {
			conn := g.open("crash")
			own := rand.New(rand.NewPCG(seed, uint64(kill*crashWorkers+w+1)))
			workers.Go(func() {
				if err := crashLoad(log, conn, w, own); errors.Is(err, backend.ErrInvalid) {
					t.Errorf("worker %d: %v", w, err)
				}
			})
		}
		// The moment of the kill is the random part of the test, not a wait for
		// anything.
		time.Sleep(time.Duration(20+rnd.IntN(200)) * time.Millisecond)
		g.signal(syscall.SIGKILL)
		workers.Wait()
		g.wait()
		rotBlock(t, dataDir, doomed)
	}
}

func flipByte(path string, at int64) error {
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	b := make([]byte, 1)
	if _, err := file.ReadAt(b, at); err != nil {
		return err
	}
	b[0] ^= 0x10
	_, err = file.WriteAt(b, at)
	return err
}
