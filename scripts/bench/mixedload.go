package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	nbd "github.com/opencurve/curve-nbd/nbd/client"
)

const (
	mixedClients = 16
	mixedBlock   = 4096
	// largeBlocks is the length of the largest request.
	largeBlocks = 256
)

// mixedLoad writes and trims at random, and knows what the volume must contain. Of 100 requests, 70 write 4 KiB, 29
// write 64 KiB to 1 MiB, and one trims as much. All are aligned to 4 KiB only.
type mixedLoad struct {
	conn *nbd.Conn
	// stamps has the number that fills each block, and 0 for a hole.
	stamps []uint64
}

func newMixedLoad(conn *nbd.Conn, size int64) *mixedLoad {
	return &mixedLoad{conn: conn, stamps: make([]uint64, size/mixedBlock)}
}

// clients runs the clients, each with a buffer and with blocks of its own.
func (m *mixedLoad) clients(client func(buf []byte, first, end int) error) error {
	var all errgroup.Group
	for i := range mixedClients {
		all.Go(func() error {
			return client(make([]byte, largeBlocks*mixedBlock), i*len(m.stamps)/mixedClients, (i+1)*len(m.stamps)/mixedClients)
		})
	}
	return all.Wait()
}

// sweep covers the volume with large requests.
func (m *mixedLoad) sweep(request func(buf []byte, first int) error) error {
	return m.clients(func(buf []byte, first, end int) (err error) {
		for ; first < end && err == nil; first += largeBlocks {
			err = request(buf[:min(largeBlocks, end-first)*mixedBlock], first)
		}
		return err
	})
}

func stamp(block []byte, with uint64) []byte {
	binary.LittleEndian.PutUint64(block, with)
	for n := 8; n < len(block); n *= 2 {
		copy(block[n:], block[:n])
	}
	return block
}

func (m *mixedLoad) write(ctx context.Context, buf []byte, first int) error {
	for i := range len(buf) / mixedBlock {
		m.stamps[first+i] = rand.Uint64() | 1
		stamp(buf[i*mixedBlock:][:mixedBlock], m.stamps[first+i])
	}
	return m.conn.Write(ctx, buf, uint64(first)*mixedBlock, 0)
}

func (m *mixedLoad) trim(ctx context.Context, first, blocks int) (err error) {
	const most = 1 << 30 / mixedBlock
	clear(m.stamps[first:][:blocks])
	for ; blocks > 0 && err == nil; first, blocks = first+most, blocks-most {
		err = m.conn.Trim(ctx, uint64(first)*mixedBlock, uint64(min(blocks, most))*mixedBlock, 0)
	}
	return err
}

func (m *mixedLoad) fill(ctx context.Context) error {
	return m.sweep(func(buf []byte, first int) error { return m.write(ctx, buf, first) })
}

func (m *mixedLoad) verify(ctx context.Context) error {
	return m.sweep(func(buf []byte, first int) error {
		if err := m.conn.Read(ctx, buf, uint64(first)*mixedBlock, 0); err != nil {
			return err
		}
		var want [mixedBlock]byte
		for i := range len(buf) / mixedBlock {
			if !bytes.Equal(buf[i*mixedBlock:][:mixedBlock], stamp(want[:], m.stamps[first+i])) {
				return fmt.Errorf("block %d is not as it was written", first+i)
			}
		}
		return nil
	})
}

func (m *mixedLoad) run(ctx context.Context, runtime time.Duration) (result, error) {
	var requests, blocks atomic.Int64
	began := time.Now()
	err := m.clients(func(buf []byte, first, end int) (err error) {
		for ; err == nil && time.Since(began) < runtime; requests.Add(1) {
			kind, n := rand.N(100), 1
			if kind < 30 {
				n = min(16+rand.N(largeBlocks-15), end-first)
			}
			if at := first + rand.N(end-first-n+1); kind == 0 {
				err = m.trim(ctx, at, n)
			} else {
				err = m.write(ctx, buf[:n*mixedBlock], at)
				blocks.Add(int64(n))
			}
		}
		return err
	})
	took := time.Since(began).Seconds()
	return result{IOPS: float64(requests.Load()) / took, MiBps: float64(blocks.Load()) * mixedBlock / (1 << 20) / took}, err
}

func (m *mixedLoad) dataBytes() (n int64) {
	for _, stamp := range m.stamps {
		if stamp != 0 {
			n += mixedBlock
		}
	}
	return n
}
