package kerneltest

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/testkit/tier"
)

// A ledger is a file on a volume, whose slots are overwritten in turn with their write's number. Its log is outside
// the volume, and gets a byte for each acknowledged write.
const (
	ledgerSlots = 128
	// ledgerStride spreads the slots over 32 chunks.
	ledgerStride = 4 << 20
	ledgerWrite  = 64 << 10
)

// TestMain runs the ledger instead of the tests, if a guest's unit asks for it.
func TestMain(m *testing.M) {
	if log := os.Getenv("CURVE_LEDGER_LOG"); log != "" {
		fmt.Fprintln(os.Stderr, keepLedger(os.Args[1], log))
		os.Exit(1)
	}
	tier.QuickOnlyIfAdded()
	m.Run()
}

func ledgerEntry(n int64) []byte {
	size := ledgerWrite
	if n%2 == 1 { // small and large writes take different paths
		size = 4096
	}
	return bytes.Repeat(binary.BigEndian.AppendUint64(nil, uint64(n)+1), size/8)
}

// keepLedger goes on where the log ends. It verifies each slot before it overwrites it, and returns at the first error.
func keepLedger(path, logPath string) error {
	file, err := os.OpenFile(path, os.O_RDWR|unix.O_DIRECT|unix.O_DSYNC, 0)
	if err != nil {
		return err
	}
	log, err := os.OpenFile(logPath, os.O_WRONLY|os.O_CREATE|os.O_APPEND|os.O_SYNC, 0o644)
	if err != nil {
		return err
	}
	aligned, err := unix.Mmap(-1, 0, ledgerWrite, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return err
	}
	first := ledgerWrites(logPath)
	for n := first; ; n++ {
		entry, offset := ledgerEntry(n), n%ledgerSlots*ledgerStride
		block := aligned[:len(entry)]
		if _, err := file.ReadAt(block, offset); err != nil {
			return err
		}
		// The last write of the previous run may have been done, but not logged.
		if n >= ledgerSlots && !bytes.Equal(block, ledgerEntry(n-ledgerSlots)) && (n > first || !bytes.Equal(block, entry)) {
			return fmt.Errorf("write %d is lost: its slot begins with %x", n-ledgerSlots, block[:8])
		}
		copy(block, entry)
		if _, err := file.WriteAt(block, offset); err != nil {
			return err
		}
		if _, err := log.Write([]byte{'.'}); err != nil {
			return err
		}
		time.Sleep(50 * time.Millisecond) // four guests share few processors
	}
}

func ledgerWrites(logPath string) int64 {
	if info, err := os.Stat(logPath); err == nil {
		return info.Size()
	}
	return 0
}
