package faults

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
)

// Tests use ports below those of outgoing connections. So a server can be killed and started at its address
// again, and nobody takes that meanwhile.
const (
	firstPort  = 10000
	portBlocks = 220
	// BlockPorts is how many ports a block has.
	BlockPorts = 100
)

var (
	// reservations keeps a socket open for each block of this process. Its name keeps other tests away.
	reservations sync.Map

	// single is what is left of the block from which ports are given out one by one.
	single struct {
		sync.Mutex
		next, end int
	}
)

// ReservePorts returns the first of BlockPorts free ports in a row, which no other test on this machine gets
// while this process lives.
func ReservePorts() (first int, err error) {
	for _, block := range rand.Perm(portBlocks) {
		first = firstPort + block*BlockPorts
		mark, err := net.Listen("unix", fmt.Sprintf("@curve-nbd-test-ports-%d", first))
		if err != nil {
			continue
		}
		if allFree(first) {
			reservations.Store(first, mark)
			return first, nil
		}
		mark.Close()
	}
	return 0, errors.New("all ports for tests are taken")
}

// allFree connects instead of listening: a child process that starts meanwhile would keep the port for a moment.
func allFree(first int) bool {
	for port := first; port < first+BlockPorts; port++ {
		if conn, err := net.Dial("tcp", loopback(port)); err == nil {
			conn.Close()
			return false
		}
	}
	return true
}

func loopback(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }

// FreeAddress returns a free loopback address, and never the same one again.
func FreeAddress() (string, error) {
	single.Lock()
	defer single.Unlock()
	if single.next == single.end {
		first, err := ReservePorts()
		if err != nil {
			return "", err
		}
		single.next, single.end = first, first+BlockPorts
	}
	single.next++
	return loopback(single.next - 1), nil
}

func listenBelowEphemeral() (net.Listener, error) {
	address, err := FreeAddress()
	if err != nil {
		return nil, err
	}
	return net.Listen("tcp", address)
}
