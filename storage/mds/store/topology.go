package store

import (
	"encoding/json"
	"fmt"
	"math"
	"net"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/strictjson"
)

// MaxReplicas bounds the replicas of a copyset: raft groups are not larger in practice.
const MaxReplicas = 7

const (
	serverVersion  = 1
	copysetVersion = 1

	maxTopologyRecord = 4 << 10 // bytes
	maxUUIDSize       = 64
	maxZoneSize       = 255
	maxHostSize       = 255
)

// Server is what is stored about a chunkserver.
type Server struct {
	ID          backend.ServerID `json:"id"`
	UUID        string           `json:"uuid"`
	Address     string           `json:"address"`
	PeerAddress string           `json:"peer_address"`
	Zone        string           `json:"zone,omitempty"`
	PID         int              `json:"pid,omitempty"`
	Retiring    bool             `json:"retiring,omitempty"`
	// StartNumber counts the starts of the chunkserver, and Start is the random number of the last
	// one: see backend.Life.
	StartNumber uint64 `json:"start_number,omitempty"`
	Start       uint64 `json:"start,omitempty"`
	// Forgotten says that the server is not listed any more, and is refused if it comes back.
	Forgotten bool `json:"forgotten,omitempty"`
	// Pool is "" for the default pool.
	Pool string `json:"pool,omitempty"`
}

// Check reports, as ErrInvalid, what is wrong with the server. It ignores the ID.
func (s *Server) Check() error {
	for _, text := range []struct {
		what, value string
		max         int
	}{{"uuid", s.UUID, maxUUIDSize}, {"zone", s.Zone, maxZoneSize}} {
		switch {
		case len(text.value) > text.max:
			return fmt.Errorf("%w: %s of %d bytes: at most %d", backend.ErrInvalid, text.what, len(text.value), text.max)
		case !utf8.ValidString(text.value) || !printable(text.value):
			return fmt.Errorf("%w: %s %q: use printable UTF-8", backend.ErrInvalid, text.what, text.value)
		}
	}
	switch {
	case s.UUID == "":
		return fmt.Errorf("%w: uuid is empty: send the identity of the data directory", backend.ErrInvalid)
	case s.PID < 0:
		return fmt.Errorf("%w: pid %d", backend.ErrInvalid, s.PID)
	}
	if err := checkAddress("address", s.Address); err != nil {
		return err
	}
	return checkAddress("peer address", s.PeerAddress)
}

func checkAddress(what, address string) error {
	host, port, err := net.SplitHostPort(address)
	n, portErr := strconv.ParseUint(port, 10, 16)
	if err != nil || portErr != nil || n == 0 || host == "" || len(host) > maxHostSize || !utf8.ValidString(host) || !printable(host) {
		return fmt.Errorf("%w: %s %.80q: use HOST:PORT as others reach it", backend.ErrInvalid, what, address)
	}
	return nil
}

func printable(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) })
}

// Copyset is what is stored about a copyset.
type Copyset struct {
	ID backend.CopysetID `json:"id"`
	// Peers are the chunkservers that should hold it. They change one at a time.
	Peers []backend.ServerID `json:"peers"`
	// Generation counts the changes of Peers, from 1.
	Generation uint64 `json:"generation"`
	// Started says that the copyset has had a leader. From then on, a new replica starts empty and copies its data from
	// the others.
	Started bool `json:"started,omitempty"`
	// Survivor is the server that is to continue alone, because the majority is lost. Lost has the servers whose
	// replicas must not vote if they return. A server stays in Lost until it reports its replica as damaged or gone.
	Survivor backend.ServerID   `json:"survivor,omitempty"`
	Lost     []backend.ServerID `json:"lost,omitempty"`
	// Pool is "" for the default pool. Dissolved says that the copyset has ended, so its replicas are wiped.
	Pool      string `json:"pool,omitempty"`
	Dissolved bool   `json:"dissolved,omitempty"`
}

func (c *Copyset) check() error {
	switch {
	case c.ID == 0 || c.Generation == 0:
		return fmt.Errorf("copyset %d of generation %d", c.ID, c.Generation)
	case len(c.Peers) == 0 || len(c.Peers) > MaxReplicas:
		return fmt.Errorf("%d peers: want 1 to %d", len(c.Peers), MaxReplicas)
	}
	for i, p := range c.Peers {
		if p == 0 || slices.Contains(c.Peers[:i], p) {
			return fmt.Errorf("peers %v", c.Peers)
		}
	}
	return nil
}

// ReplacePeer returns the copyset with one peer in the place of another. If either is 0, the number of peers changes.
func (c Copyset) ReplacePeer(out, in backend.ServerID) Copyset {
	c.Peers = append(slices.Clone(c.Peers), 0)
	c.Peers[slices.Index(c.Peers, out)] = in
	c.Peers = slices.DeleteFunc(c.Peers, func(id backend.ServerID) bool { return id == 0 })
	c.Generation++
	return c
}

// PutServer stores a chunkserver, and reserves its id.
func PutServer(tx Txn, s Server) error {
	if err := putJSON(tx, serverKey(s.ID), serverVersion, s); err != nil {
		return err
	}
	return ServerIDs.Skip(tx, uint64(s.ID))
}

// PutCopyset stores a copyset, and reserves its id.
func PutCopyset(tx Txn, c Copyset) error {
	if err := putJSON(tx, copysetKey(c.ID), copysetVersion, c); err != nil {
		return err
	}
	return CopysetIDs.Skip(tx, uint64(c.ID))
}

// Servers returns all chunkservers, by id.
func Servers(tx Txn) (servers []Server, err error) {
	return scanAll(tx, []byte{keyServer}, decodeServer)
}

// Copysets returns all copysets, by id.
func Copysets(tx Txn) (copysets []Copyset, err error) {
	return scanAll(tx, []byte{keyCopyset}, decodeCopyset)
}

// ChunkCount returns the number of chunks on a copyset.
func ChunkCount(tx Txn, id backend.CopysetID) (int64, error) {
	n, err := getNumber(tx, useKey(id))
	if err == nil && n > math.MaxInt64 {
		err = fmt.Errorf("%w: %s with %d chunks", errDamaged, id, n)
	}
	return int64(n), err
}

// PutChunkCount stores the number of chunks on a copyset.
func PutChunkCount(tx Txn, id backend.CopysetID, chunks int64) error {
	return putNumber(tx, useKey(id), uint64(chunks))
}

// encodeJSON makes a record of a version byte and JSON.
func encodeJSON(version byte, record any) ([]byte, error) {
	body, err := json.Marshal(record)
	if err != nil {
		return nil, fmt.Errorf("encode metadata record: %w", err)
	}
	if len(body) >= maxTopologyRecord {
		return nil, fmt.Errorf("%w: metadata record of %d bytes: at most %d", backend.ErrInvalid, len(body), maxTopologyRecord)
	}
	return append([]byte{version}, body...), nil
}

func putJSON(tx Txn, key []byte, version byte, record any) error {
	b, err := encodeJSON(version, record)
	if err != nil {
		return err
	}
	return tx.Put(key, b)
}

// getJSON returns the zero value if the key is missing.
func getJSON[T any](tx Txn, key string, version byte, what string) (record T, err error) {
	b, err := tx.Get([]byte(key))
	if err == nil && b != nil {
		err = decodeJSON(b, version, maxTopologyRecord, what, &record)
	}
	return record, err
}

// scanAll decodes the values of all keys with a prefix.
func scanAll[T any](tx Txn, prefix []byte, decode func([]byte) (T, error)) (all []T, err error) {
	err = tx.Scan(prefix, nil, func(_, value []byte) (bool, error) {
		one, err := decode(value)
		all = append(all, one)
		return true, err
	})
	return all, err
}

func decodeServer(b []byte) (Server, error) {
	var s Server
	if err := decodeJSON(b, serverVersion, maxTopologyRecord, "chunkserver", &s); err != nil {
		return Server{}, err
	}
	if err := s.Check(); err != nil || s.ID == 0 {
		return Server{}, fmt.Errorf("%w: record of %s: %v", errDamaged, s.ID, err)
	}
	return s, nil
}

func decodeCopyset(b []byte) (Copyset, error) {
	var c Copyset
	if err := decodeJSON(b, copysetVersion, maxTopologyRecord, "copyset", &c); err != nil {
		return Copyset{}, err
	}
	if err := c.check(); err != nil {
		return Copyset{}, fmt.Errorf("%w: record of %s: %v", errDamaged, c.ID, err)
	}
	return c, nil
}

// decodeJSON is strict: no unknown fields, and nothing after the one JSON value.
func decodeJSON(b []byte, version byte, maxSize int, what string, record any) error {
	switch {
	case len(b) < 2 || len(b) > maxSize:
		return fmt.Errorf("%w: %s record of %d bytes: want 2 to %d", errDamaged, what, len(b), maxSize)
	case b[0] != version:
		return fmt.Errorf("%w: %s record of version %d: this program knows %d", errDamaged, what, b[0], version)
	}
	if err := strictjson.Decode(b[1:], record); err != nil {
		return fmt.Errorf("%w: %s record: %w", errDamaged, what, err)
	}
	return nil
}
