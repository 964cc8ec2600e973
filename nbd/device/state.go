package device

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/google/renameio/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/nbd/kernel"
)

// stateVersion is the version of the state file. The file is written before a device is
// connected: a gateway that dies in between finds the device again by its Backend.
const stateVersion = 1

// maxStateBytes is far more than a thousand devices take.
const maxStateBytes = 4 << 20

type stateFile struct {
	Version int      `json:"version"`
	Devices []record `json:"devices"`
}

// record is a mapping in the state file.
type record struct {
	// Index is kernel.AnyDevice until it is known.
	Index  int    `json:"index"`
	Volume string `json:"volume"`
	// Identity identifies the volume, because another one may get its name. It is "" until it is known, and in files of
	// older gateways.
	Identity string `json:"identity,omitempty"`
	// Backend is the mapping's unique identifier in the kernel.
	Backend  string `json:"backend"`
	ReadOnly bool   `json:"read_only,omitempty"`
	// BlockSize is 0 until it is known, and in files of older gateways; the kernel has it.
	BlockSize   int64         `json:"block_size,omitempty"`
	Connections int           `json:"connections"`
	Timeout     time.Duration `json:"timeout_ns"`
	Reattach    time.Duration `json:"reattach_timeout_ns"`
	Since       time.Time     `json:"since"`
	// Ioctl is set for a device that ends with the gateway that has mapped it.
	Ioctl bool `json:"ioctl,omitempty"`
	// LongTimeout is set once the kernel was told to keep a slow connection. Telling it again would pause the device.
	LongTimeout bool `json:"patient,omitempty"`
	// Image and Store are those of the Spec.
	Image string `json:"image,omitempty"`
	Store string `json:"store,omitempty"`
	// Shared, Movable and Standby are those of the Spec.
	Shared  bool `json:"shared,omitempty"`
	Movable bool `json:"movable,omitempty"`
	Standby bool `json:"standby,omitempty"`
	// Stamp is 0 until the device has been its volume's writer.
	Stamp attach.Stamp `json:"stamp,omitempty"`
	holding
}

func (r record) valid() bool {
	return r.Index >= kernel.AnyDevice && r.Volume != "" && r.Backend != "" && len(r.Backend) <= kernel.MaxBackend &&
		r.BlockSize >= 0 && r.BlockSize <= maxBlockSize && r.Connections > 0 && r.Connections <= MaxConnections && r.Timeout > 0 && r.Reattach > 0
}

// loadState reads the state file. A missing file counts as empty, and a malformed one gives backend.ErrInvalid.
func loadState(path string) ([]record, error) {
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if info.Size() > maxStateBytes {
		return nil, fmt.Errorf("%w: %s has %d bytes, at most %d", backend.ErrInvalid, path, info.Size(), maxStateBytes)
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	return decodeState(path, b)
}

func decodeState(path string, b []byte) ([]record, error) {
	var s stateFile
	if err := json.Unmarshal(b, &s); err != nil {
		return nil, fmt.Errorf("%w: %s: %w: remove it if no device of it is in use", backend.ErrInvalid, path, err)
	}
	if s.Version != stateVersion {
		return nil, fmt.Errorf("%w: %s has version %d, this program writes %d", backend.ErrInvalid, path, s.Version, stateVersion)
	}
	for _, r := range s.Devices {
		if !r.valid() {
			return nil, fmt.Errorf("%w: %s: no mapping can be %+v", backend.ErrInvalid, path, r)
		}
	}
	return s.Devices, nil
}

// saveState replaces the state file whole.
func saveState(path string, records []record) error {
	if records == nil {
		records = []record{}
	}
	b, err := json.MarshalIndent(stateFile{Version: stateVersion, Devices: records}, "", "  ")
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	// Without a directory, renameio would try /tmp, which may be on a device that waits for this gateway.
	if err := renameio.WriteFile(path, append(b, '\n'), 0o600, renameio.WithTempDir(filepath.Dir(path))); err != nil {
		return fmt.Errorf("write down what is mapped: %w", err)
	}
	return nil
}
