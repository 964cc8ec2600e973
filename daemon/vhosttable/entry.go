package vhosttable

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"math"
	"path/filepath"
	"regexp"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/vhost"
)

const (
	format = 1
	// maxEntry bounds the size of a record, in bytes.
	maxEntry = 16 << 10
	// maxPath is the longest path of a unix socket.
	maxPath = 107
	// noVolume is an id that no volume has.
	noVolume backend.VolumeID = math.MaxUint64
)

// entry is the record of one socket.
type entry struct {
	Format int    `json:"format"`
	Volume string `json:"volume"`
	// ID is the id of the volume for which the socket was added. It is 0 in records that release 0.5.0 or earlier
	// stored.
	ID backend.VolumeID `json:"id,omitempty"`
	// Path is "" for the default, which follows the control socket.
	Path      string `json:"path,omitempty"`
	Group     string `json:"group,omitempty"`
	ReadOnly  bool   `json:"read_only,omitempty"`
	BlockSize int64  `json:"block_size"`
	Serial    string `json:"serial,omitempty"`
	Shared    bool   `json:"shared,omitempty"`
}

func hashOf(name string) string { return fmt.Sprintf("%.16x", sha256.Sum256([]byte(name))) }

// prefixOf returns the prefix of a gateway's records. It hashes the name, which may be too long for a key, or have
// spaces.
func prefixOf(gateway string) string { return "vhost/" + hashOf(gateway) + "/" }

func decode(data []byte) (e entry, err error) {
	if len(data) > maxEntry || json.Unmarshal(data, &e) != nil || e.Format != format || e.Volume == "" {
		return e, fmt.Errorf("%w: its record is damaged, or of a later release", backend.ErrInvalid)
	}
	return e, e.check()
}

func (e entry) check() error {
	if e.Path != "" {
		if _, err := control.SocketPath("unix:" + e.Path); err != nil {
			return err
		} else if !filepath.IsAbs(e.Path) {
			return fmt.Errorf("%w: the socket's path %q is not absolute", backend.ErrInvalid, e.Path)
		}
	}
	return e.disk().Check()
}

func (e entry) disk() vhost.Disk {
	return vhost.Disk{Volume: e.Volume, ReadOnly: e.ReadOnly, BlockSize: e.BlockSize, Serial: e.Serial, Shared: e.Shared}
}

var unusual = regexp.MustCompile(`[^\w@.-]`)

// pathIn returns the path of the socket. The default is the volume's name in dir. A name that is too long, or has
// characters that are special in a path or in QEMU's options, is shortened and gets a hash appended.
func (e entry) pathIn(dir string) string {
	if e.Path != "" {
		return e.Path
	}
	const suffix, hashLen = ".sock", 12
	name, room := unusual.ReplaceAllString(e.Volume, "_"), maxPath-len(dir)-len("/"+suffix)
	if name != e.Volume || len(name) > room {
		name = fmt.Sprintf("%.*s+%.*s", max(room-hashLen-1, 0), name, hashLen, hashOf(e.Volume))
	}
	return dir + "/" + name + suffix
}
