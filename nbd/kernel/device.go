package kernel

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
)

// maxIndex is the largest minor number over the partitions that a device may have.
const maxIndex = 1<<20/16 - 1

// DevicePath is /dev/nbdN.
func DevicePath(index int) string { return fmt.Sprintf("/dev/nbd%d", index) }

// ParseDevice parses /dev/nbdN or nbdN. It returns backend.ErrInvalid for anything else.
func ParseDevice(text string) (index int, err error) {
	digits, ok := strings.CutPrefix(strings.TrimPrefix(text, "/dev/"), "nbd")
	index, err = strconv.Atoi(digits)
	if !ok || err != nil || index < 0 || index > maxIndex || strconv.Itoa(index) != digits {
		return 0, fmt.Errorf("%w: device %q: write it as /dev/nbd0", backend.ErrInvalid, text)
	}
	return index, nil
}

// State is what sysfs says of a device.
type State struct {
	// Connected: the device has a server, or waits for a fresh socket.
	Connected bool
	// Backend is the Config.Backend with which it was connected, or "" after a connect by ioctl.
	Backend string
	// PID is the process or thread that has connected it.
	PID int64
	// Size in bytes, BlockSize of a logical block.
	Size, BlockSize int64
	ReadOnly        bool
}

// System reads and changes devices through sysfs, procfs and helper processes. The zero value uses this machine.
type System struct {
	// Claimer is the command of the helper process for Flush. It must call Claim with its last argument.
	Claimer []string
	// Changer is the command of the helper process for Change. It must call Apply with its last argument.
	Changer []string
	root    string // "" is this machine
}

func (s System) path(elem ...string) string {
	return filepath.Join(append([]string{cmp.Or(s.root, "/")}, elem...)...)
}

func (s System) block(index int, elem ...string) string {
	return s.path(append([]string{"sys/block", filepath.Base(DevicePath(index))}, elem...)...)
}

// State is Connection plus the block size. That is read from the queue's directory in sysfs, whose lock another process
// may hold until the device has answered its requests. So the server of a device must not call State while the device
// lacks a socket.
func (s System) State(index int) (State, error) {
	st, err := s.Connection(index)
	if err == nil && st.Connected {
		st.BlockSize, err = s.number(index, "queue/logical_block_size")
	}
	return st, err
}

// Connection returns all of State but BlockSize, and never waits. A device that does not exist is not connected.
func (s System) Connection(index int) (State, error) {
	var st State
	var err error
	if st.PID, err = s.number(index, "pid"); err != nil {
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENODEV) { // it is being disconnected
			err = nil
		}
		return State{}, err
	}
	st.Connected = true
	// A kernel without this file keeps no identifier.
	if st.Backend, err = read(s.block(index, "backend")); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return st, err
	}
	sectors, err := s.number(index, "size")
	if err != nil {
		return st, err
	}
	st.Size = sectors * 512 // whatever the block size
	ro, err := s.number(index, "ro")
	st.ReadOnly = ro != 0
	return st, err
}

// Devices returns the indices of the existing nbd devices, in order.
func (s System) Devices() ([]int, error) {
	entries, err := os.ReadDir(s.path("sys/block"))
	if err != nil {
		return nil, err
	}
	var list []int
	for _, e := range entries {
		if index, err := ParseDevice(e.Name()); err == nil {
			list = append(list, index)
		}
	}
	slices.Sort(list)
	return list, nil
}

func (s System) number(index int, file string) (int64, error) {
	text, err := read(s.block(index, file))
	if err != nil {
		return 0, err
	}
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", s.block(index, file), err)
	}
	return n, nil
}

func read(path string) (string, error) {
	b, err := os.ReadFile(path)
	return strings.TrimSpace(string(b)), err
}
