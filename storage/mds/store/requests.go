package store

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// RequestID names a call that its client may send more than once, because the answer was
// lost. Clients choose it at random.
type RequestID [16]byte

// RequestKind is the call that a request was.
type RequestKind uint8

// The calls that cannot simply be repeated.
const (
	CreateRequest RequestKind = iota + 1
	OpenRequest
	CloseRequest
	RemoveRequest
	RecoverRequest
	PutRecordRequest
	DeleteRecordRequest
)

var requestNames = [...]string{"none", "create", "open", "close", "remove", "recover", "put a record", "delete a record"}

func (k RequestKind) String() string {
	if int(k) < len(requestNames) {
		return requestNames[k]
	}
	return "unknown"
}

// Request is the outcome of a request. It stores only the volume's id, so a repetition is answered with the volume's
// state at that time.
type Request struct {
	Kind   RequestKind
	At     int64 // unix time in nanoseconds
	Volume backend.VolumeID
	// Epoch and Session of the lease (OpenRequest); for PutRecordRequest, Epoch is the
	// version of the record.
	Epoch   backend.Epoch
	Session backend.SessionID
}

const (
	requestVersion    = 1
	requestRecordSize = 34 // version:1 kind:1 at:8 volume:8 epoch:8 session:8
)

func (r Request) encode() []byte {
	b := make([]byte, 0, requestRecordSize)
	b = append(b, requestVersion, byte(r.Kind))
	b = binary.BigEndian.AppendUint64(b, uint64(r.At))
	b = binary.BigEndian.AppendUint64(b, uint64(r.Volume))
	b = binary.BigEndian.AppendUint64(b, uint64(r.Epoch))
	return binary.BigEndian.AppendUint64(b, uint64(r.Session))
}

func decodeRequest(b []byte) (Request, error) {
	switch {
	case len(b) != requestRecordSize:
		return Request{}, fmt.Errorf("%w: request record of %d bytes: want %d", errDamaged, len(b), requestRecordSize)
	case b[0] != requestVersion:
		return Request{}, fmt.Errorf("%w: request record of version %d: this program knows %d", errDamaged, b[0], requestVersion)
	case b[1] == 0 || int(b[1]) >= len(requestNames):
		return Request{}, fmt.Errorf("%w: request record of kind %d", errDamaged, b[1])
	}
	return Request{
		Kind:    RequestKind(b[1]),
		At:      int64(binary.BigEndian.Uint64(b[2:])),
		Volume:  backend.VolumeID(binary.BigEndian.Uint64(b[10:])),
		Epoch:   backend.Epoch(binary.BigEndian.Uint64(b[18:])),
		Session: backend.SessionID(binary.BigEndian.Uint64(b[26:])),
	}, nil
}

// GetRequest returns the outcome of a request, ok false if it is not known.
func GetRequest(tx Txn, id RequestID) (r Request, ok bool, err error) {
	b, err := tx.Get(requestKey(id))
	if err != nil || b == nil {
		return Request{}, false, err
	}
	r, err = decodeRequest(b)
	return r, err == nil, err
}

// PutRequest stores the outcome of a request.
func PutRequest(tx Txn, id RequestID, r Request) error { return tx.Put(requestKey(id), r.encode()) }

// PruneRequests examines the next n requests from id on, and deletes those from before the time oldest.
func PruneRequests(tx Txn, id RequestID, n int, oldest int64) error {
	var old [][]byte
	err := tx.Scan([]byte{keyRequest}, requestKey(id), func(key, value []byte) (bool, error) {
		r, err := decodeRequest(value)
		if err != nil {
			return false, err
		}
		if r.At < oldest {
			old = append(old, bytes.Clone(key))
		}
		n--
		return n > 0, nil
	})
	if err != nil {
		return err
	}
	for _, key := range old {
		if err := tx.Delete(key); err != nil {
			return err
		}
	}
	return nil
}
