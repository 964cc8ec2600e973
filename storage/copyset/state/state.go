package state

import (
	"fmt"
	"io"

	"github.com/opencurve/curve-nbd/backend"
)

// State is the replicated state without the content of the chunks.
type State struct {
	Volumes *Volumes
	Chunks  *Chunks
	Layers  *Layers
	// Applied is the last entry in it.
	Applied uint64
	// Ceiling is the newest entry that a block may be from, if that is newer than Applied: the block was copied from a
	// replica that was ahead.
	Ceiling uint64
}

// An encoded state begins with the version. applied and ceiling (uvarints), volumes and chunks
// follow. Version 1 lists the deleted volumes among the others. It is used while there are few of
// them, so that servers can be upgraded, and downgraded, one after the other. Version 3 is version 2
// with the layers after the chunks. It is used only where volumes have had snapshots. Version 4 adds
// their links, while there are any.
const (
	stateVersionListed = 1
	stateVersionPlain  = 2
	stateVersionLayers = 3
	stateVersion       = 4
)

const (
	// MaxBytes bounds an encoded state. A raft snapshot file has its size in 32 bits.
	MaxBytes int64 = 1<<32 - 1
	// maxTableBytes is the room for all but the maps of layers: MaxChunks of up to 8 bytes, and maxVolumes of up to 32
	// bytes, which is enough for one session with few changes in flight.
	maxTableBytes = MaxChunks*8 + maxVolumes*32

	// MaxMapBytes is the limit for Chunks.Fill: the maps of 80 TiB of chunk files.
	// It leaves room for the encoding, which adds up to an eighth, and for chunks that come after the last snapshot.
	MaxMapBytes = 2560 << 20
)

// version returns the oldest format version that can hold the state.
func (s *State) version() byte {
	switch {
	case !s.Layers.empty() && s.Layers.hasLinks():
		return stateVersion
	case !s.Layers.empty():
		return stateVersionLayers
	case s.Volumes.deleted.len() > maxListed:
		return stateVersionPlain
	}
	return stateVersionListed
}

// Encode encodes the state in memory.
func (s *State) Encode() (*Encoder, error) {
	to := new(Encoder)
	version := s.version()
	to.byte(version)
	to.Uvarint(s.Applied)
	to.Uvarint(s.Ceiling)
	s.Volumes.encode(to, version == stateVersionListed)
	s.Chunks.encode(to)
	if version >= stateVersionLayers {
		s.Layers.encode(to, s.Chunks)
	}
	if version == stateVersion {
		s.Layers.encodeLinks(to)
	}
	if to.Len() > MaxBytes {
		return nil, fmt.Errorf("%w: raft snapshot of %d bytes, at most %d: spread the chunks over more copysets",
			backend.ErrInvalid, to.Len(), MaxBytes)
	}
	return to, nil
}

// Decode reads a state from all of from.
func Decode(from io.Reader) (*State, error) {
	d := NewDecoder(from)
	version := d.byte("version")
	if d.Err == nil && (version < stateVersionListed || version > stateVersion) {
		return nil, fmt.Errorf("%w: raft snapshot of version %d, this server knows up to %d: upgrade it", backend.ErrInvalid, version, stateVersion)
	}
	s := &State{Applied: d.Uvarint("applied"), Ceiling: d.Uvarint("ceiling"), Layers: newLayerTable()}
	var err error
	if s.Volumes, err = decodeVolumeTable(d, version == stateVersionListed); err != nil {
		return nil, err
	}
	if s.Chunks, err = decodeChunkSet(d); err != nil {
		return nil, err
	}
	if version >= stateVersionLayers {
		if s.Layers, err = decodeLayerTable(d, s.Chunks); err != nil {
			return nil, err
		}
	}
	if version == stateVersion {
		if err := s.Layers.decodeLinks(d); err != nil {
			return nil, err
		}
	}
	switch _, err := d.from.ReadByte(); err {
	case io.EOF:
		return s, nil
	case nil:
		return nil, fmt.Errorf("%w: raft snapshot: there are bytes after its end", backend.ErrInvalid)
	default:
		return nil, err
	}
}
