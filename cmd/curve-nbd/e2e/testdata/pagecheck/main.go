// Command pagecheck is the first process of a guest. It writes and reads /dev/vda with O_DIRECT, and reports its counts
// on the second serial port. It keeps what it has read, and checks all of that again and again: a page that a migration
// has missed shows only while nothing has overwritten it.
package main

import (
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	workers, blocks, pages = 6, 1024, 256
	size                   = 4096
)

var done, failed, wrong, longest atomic.Int64

func sure[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	sure(0, unix.Mount("dev", "/dev", "devtmpfs", 0, ""))
	for _, module := range sure(filepath.Glob("/modules/*")) {
		sure(0, unix.FinitModule(int(sure(os.Open(module)).Fd()), "", 0))
	}
	disk, err := os.OpenFile("/dev/vda", os.O_RDWR|unix.O_DIRECT, 0)
	for ; err != nil; time.Sleep(100 * time.Millisecond) {
		disk, err = os.OpenFile("/dev/vda", os.O_RDWR|unix.O_DIRECT, 0)
	}
	for w := range workers {
		go work(disk, w)
	}
	port := sure(os.OpenFile("/dev/ttyS1", os.O_WRONLY, 0))
	for range time.Tick(50 * time.Millisecond) {
		fmt.Fprintln(port, done.Load(), failed.Load(), wrong.Load(), longest.Swap(0), sure(disk.Seek(0, io.SeekEnd)), "end")
	}
}

// work has blocks of its own. Each begins and ends with the random number of its last write.
func work(disk *os.File, w int) {
	memory := sure(unix.Mmap(-1, 0, (pages+1)*size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE|unix.MAP_POPULATE))
	page := func(i int) []byte { return memory[i*size:][:size] }
	var written [blocks]uint64
	var read [pages]uint64
	for i := 0; ; i++ {
		block, began := rand.IntN(blocks), time.Now()
		off, err := int64(w*blocks+block)*size, error(nil)
		if i%4 == 0 || written[block] == 0 && i%2 == 0 {
			written[block] = rand.Uint64()
			binary.LittleEndian.PutUint64(page(pages), written[block])
			binary.LittleEndian.PutUint64(page(pages)[size-8:], written[block])
			_, err = disk.WriteAt(page(pages), off)
		} else {
			into := rand.IntN(pages)
			_, err = disk.ReadAt(page(into), off)
			read[into] = written[block]
		}
		if took := time.Since(began).Milliseconds(); took > longest.Load() {
			longest.Store(took)
		}
		if done.Add(1); err != nil {
			failed.Add(1)
		}
		for p, want := range read {
			if binary.LittleEndian.Uint64(page(p)) != want || binary.LittleEndian.Uint64(page(p)[size-8:]) != want {
				wrong.Add(1)
			}
		}
	}
}
