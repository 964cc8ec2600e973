package store

import (
	"encoding/binary"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// Layout of the keys. Integers are big-endian, so that keys sort as their numbers do.
//
//	n <directory id:8> <element>             name: a directory or a volume (Entry)
//	v <volume id:8>                          Volume
//	s <volume id:8> <segment index:4>        segment: its chunks
//	x <volume id:8>                          Spare
//	z <volume id:8>                          Spare.Marks, as in a segment
//	y <volume id:8> <segment index:4>        Copy
//	b <volume id:8> <segment index:4>        id of the first chunk that a moved segment has had:8
//	w <volume id:8> <first chunk id:8>       chunks that a move has left, as in a segment
//	i <volume id:8>                          Standing
//	p <volume id:8> <version:4>              Snapshot
//	r <recycled at, unix ns:8> <volume id:8> recycle bin, oldest first; the uptime then:8, or no value
//	q <request id:16>                        outcome of a request (Request)
//	d <chunkserver id:4>                     Server
//	k <copyset id:4>                         Copyset
//	o <name>                                 backend.Pool
//	g <member id:4>                          Member of the raft group of the metadata
//	u <copyset id:4>                         number of chunks on the copyset:8
//	f <key>                                  record of a front end
//	t <token id>                             hash of the key that has joined with it
//	c <counter name>                         Counter: last id given out:8, or the uptime:8
//	m format | m store                       version of the layout:1, id of the store
//	m cluster                                id of the cluster, if the store has none
//	m records                                number:8 and bytes:8 of all records
//	m restored                               Restored
//	m history                                history
//	m writers                                the last Writers
//	m orders                                 Orders
//	m replicas                               the replica counts that pools are changing to
//	m version                                the cluster version
//	m sealing                                Sealing
//	m encryption                             Encryption
//
// The root directory is 0. Other directories have no record, only their name.
const (
	keyName     = 'n'
	keyVolume   = 'v'
	keySegment  = 's'
	keyRecycle  = 'r'
	keySnapshot = 'p'
	keyRequest  = 'q'
	keyServer   = 'd'
	keyCopyset  = 'k'
	keyMember   = 'g'
	keyUse      = 'u'
	keyRecord   = 'f'
	keyToken    = 't'
	keyPool     = 'o'
	keySpare    = 'x'
	keyMarks    = 'z'
	keyCopy     = 'y'
	keyBirth    = 'b'
	keyWaste    = 'w'
	keyStanding = 'i'

	keyFormat    = "mformat"
	keyStoreID   = "mstore"
	keyClusterID = "mcluster"
	keyRecordUse = "mrecords"
	keyRestored  = "mrestored"
	keyHistory   = "mhistory"
	keyWriters   = "mwriters"
	keyOrders    = "morders"
	keyVersion   = "mversion"
	keyReplicas  = "mreplicas"
	keySealing   = "msealing"

	keyEncryption = "mencryption"
)

// errDamaged means that the checksum of a record is right, but its content is invalid.
var errDamaged = fmt.Errorf("%w: damaged metadata record", backend.ErrIO)

func nameKey(directory uint64, element string) []byte {
	return append(binary.BigEndian.AppendUint64([]byte{keyName}, directory), element...)
}

func volumeKey(id backend.VolumeID) []byte {
	return binary.BigEndian.AppendUint64([]byte{keyVolume}, uint64(id))
}

func segmentKey(id backend.VolumeID, index backend.SegmentIndex) []byte {
	key := binary.BigEndian.AppendUint64([]byte{keySegment}, uint64(id))
	return binary.BigEndian.AppendUint32(key, uint32(index))
}

func parseSegmentKey(key []byte) (backend.VolumeID, backend.SegmentIndex, error) {
	if len(key) != 13 || key[0] != keySegment {
		return 0, 0, fmt.Errorf("%w: segment key % x: want 's' and 12 bytes", errDamaged, key)
	}
	return backend.VolumeID(binary.BigEndian.Uint64(key[1:])), backend.SegmentIndex(binary.BigEndian.Uint32(key[9:])), nil
}

func recycleKey(recycledAt int64, id backend.VolumeID) []byte {
	key := binary.BigEndian.AppendUint64([]byte{keyRecycle}, uint64(recycledAt))
	return binary.BigEndian.AppendUint64(key, uint64(id))
}

func parseRecycleKey(key []byte) (backend.VolumeID, error) {
	if len(key) != 17 || key[0] != keyRecycle {
		return 0, fmt.Errorf("%w: recycle bin key % x: want 'r' and 16 bytes", errDamaged, key)
	}
	return backend.VolumeID(binary.BigEndian.Uint64(key[9:])), nil
}

func requestKey(id RequestID) []byte { return append([]byte{keyRequest}, id[:]...) }

func serverKey(id backend.ServerID) []byte {
	return binary.BigEndian.AppendUint32([]byte{keyServer}, uint32(id))
}

func copysetKey(id backend.CopysetID) []byte {
	return binary.BigEndian.AppendUint32([]byte{keyCopyset}, uint32(id))
}

func useKey(id backend.CopysetID) []byte {
	return binary.BigEndian.AppendUint32([]byte{keyUse}, uint32(id))
}

func recordKey(key string) []byte { return append([]byte{keyRecord}, key...) }
