package store

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"

	bolt "go.etcd.io/bbolt"

	"github.com/opencurve/curve-nbd/backend"
)

// Changes are what a group of Updates has done to a store: an entry in the log of its raft group.
// Integers are big-endian.
//
//	0  1  version
//	1  8  hash of the state that the changes were made in, see Mark
//	9  4  number of changes
//	13    for each: put or delete:1, size of the key:2, size of the value:4, key, value
//
// Values are as they are stored, with their checksum.
type Changes []byte

const (
	changesVersion = 1
	changesHead    = 13
	changeHead     = 7

	changePut    = 1
	changeDelete = 2
)

func newChanges(base uint64) Changes {
	c := append(make(Changes, 0, 1024), changesVersion)
	c = binary.BigEndian.AppendUint64(c, base)
	return binary.BigEndian.AppendUint32(c, 0)
}

// add adds a change; stored nil deletes the key.
func (c Changes) add(key, stored []byte) Changes {
	kind := byte(changePut)
	if stored == nil {
		kind = changeDelete
	}
	c = append(c, kind)
	c = binary.BigEndian.AppendUint16(c, uint16(len(key)))
	c = binary.BigEndian.AppendUint32(c, uint32(len(stored)))
	c = append(append(c, key...), stored...)
	binary.BigEndian.PutUint32(c[9:], binary.BigEndian.Uint32(c[9:])+1)
	return c
}

// base returns the hash of the state that the changes apply to.
func (c Changes) base() (uint64, error) {
	if len(c) < changesHead {
		return 0, fmt.Errorf("%w: entry of %d bytes", errDamaged, len(c))
	}
	if c[0] != changesVersion {
		return 0, fmt.Errorf("%w: entry of version %d, this program knows %d: use the newer program", backend.ErrNotSupported, c[0], changesVersion)
	}
	return binary.BigEndian.Uint64(c[1:]), nil
}

// each calls fn for every change, in order. Call base first, which checks the header.
func (c Changes) each(fn func(key, stored []byte) error) error {
	rest := c[changesHead:]
	for range binary.BigEndian.Uint32(c[9:]) {
		if len(rest) < changeHead {
			return fmt.Errorf("%w: entry is cut off", errDamaged)
		}
		kind, keySize, size := rest[0], int(binary.BigEndian.Uint16(rest[1:])), int(binary.BigEndian.Uint32(rest[3:]))
		rest = rest[changeHead:]
		if keySize == 0 || keySize > MaxKeySize || size > MaxValueSize+valueHeaderSize || len(rest) < keySize+size ||
			kind != changePut && (kind != changeDelete || size != 0) {
			return fmt.Errorf("%w: change %d with a key of %d and a value of %d bytes, %d left", errDamaged, kind, keySize, size, len(rest))
		}
		key, stored := rest[:keySize], rest[keySize:keySize+size]
		rest = rest[keySize+size:]
		if kind == changeDelete {
			stored = nil
		} else if _, err := openValue(key, stored); err != nil {
			return err
		}
		if err := fn(key, stored); err != nil {
			return err
		}
	}
	if len(rest) != 0 {
		return fmt.Errorf("%w: %d bytes after the end of an entry", errDamaged, len(rest))
	}
	return nil
}

// apply makes the changes in a bucket whose state has the given hash, and returns the new hash.
func (c Changes) apply(b *bolt.Bucket, hash uint64) (uint64, error) {
	base, err := c.base()
	if err != nil {
		return 0, err
	}
	if base != hash {
		return 0, fmt.Errorf("%w: hash %#x, expected %#x", ErrDiverged, hash, base)
	}
	err = c.each(func(key, stored []byte) error {
		if old := b.Get(key); old != nil {
			hash ^= pairHash(key, old)
		}
		if stored == nil {
			return b.Delete(key)
		}
		hash ^= pairHash(key, stored)
		return b.Put(key, stored)
	})
	return hash, err
}

// pairHash is what one pair adds to the hash of a state.
func pairHash(key, stored []byte) uint64 {
	h := sha256.New()
	h.Write(binary.BigEndian.AppendUint16(nil, uint16(len(key))))
	h.Write(key)
	h.Write(stored)
	var sum [sha256.Size]byte
	return binary.BigEndian.Uint64(h.Sum(sum[:0]))
}
