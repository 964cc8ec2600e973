package socket

import (
	"crypto/tls"
	"net"
	"os"
	"sync"
)

const (
	// recordSize is the payload of a full record.
	recordSize = 16 << 10
	// batchSize is how many bytes of records go out with one system call.
	batchSize = 256 << 10
)

var (
	joins   = sync.Pool{New: func() any { return new([recordSize]byte) }}
	batches = sync.Pool{New: func() any { return new([]byte) }}
)

// TLS is a Conn that encrypts. crypto/tls alone makes a record of each buffer, a system call for each
// record, and returns one record from each Read.
type TLS struct {
	*tls.Conn
	below *records
	peeked
}

// NewTLS returns a connection whose handshake is still to do. side is tls.Client or tls.Server.
func NewTLS(c net.Conn, side func(net.Conn, *tls.Config) *tls.Conn, config *tls.Config) *TLS {
	below := &records{Conn: Of(c)}
	return &TLS{Conn: side(below, config), below: below}
}

// Close implements net.Conn. It sends no alert, which could block on a hung peer. Our protocols detect a truncated
// message themselves.
func (t *TLS) Close() error { return t.below.Close() }

// Peek implements Conn.
func (t *TLS) Peek(n int) ([]byte, error) { return t.peek(t.Conn, n) }

// Read implements net.Conn. It returns all records that have been read from the socket.
func (t *TLS) Read(b []byte) (int, error) {
	if len(t.peeked) > 0 {
		return t.drain(b), nil
	}
	n, err := t.Conn.Read(b)
	if err != nil {
		return n, err
	}
	t.below.paused = true
	for more := 0; n < len(b) && err == nil; n += more {
		more, err = t.Conn.Read(b[n:]) // a true error comes again with the next Read
	}
	t.below.paused = false
	return n, nil
}

// Write implements net.Conn.
func (t *TLS) Write(b []byte) (int, error) {
	if err := t.WriteBuffers([][]byte{b}); err != nil {
		return 0, err
	}
	return len(b), nil
}

// WriteBuffers implements Conn.
func (t *TLS) WriteBuffers(v [][]byte) (err error) {
	r := t.below
	for more := true; more && err == nil; more = len(v) > 0 {
		v = t.seal(v)
		r.mu.Lock()
		err = r.err
		if err == nil {
			err = r.Conn.WriteBuffers(r.sealedLocked())
		}
		r.releaseLocked()
		r.mu.Unlock()
	}
	return err
}

// WriteNow implements Conn.
func (t *TLS) WriteNow(v [][]byte) (all bool) {
	r := t.below
	for more := true; more && r.err == nil; more = len(v) > 0 {
		v = t.seal(v)
		r.mu.Lock()
		all = r.Conn.WriteNow(r.sealedLocked())
		r.releaseLocked()
		r.mu.Unlock()
	}
	return all && r.err == nil
}

// seal encrypts a batch, and returns the rest of v.
func (t *TLS) seal(v [][]byte) [][]byte {
	t.below.collect()
	if t.below.err == nil {
		v, t.below.err = Seal(t.Conn, v, batchSize/recordSize)
	}
	return v
}

// Seal writes v to c in full TLS records, at most maxRecords, and returns the rest. Small buffers share a record.
// Large ones are not copied first. It may change v, but not the bytes.
func Seal(c *tls.Conn, v [][]byte, maxRecords int) (rest [][]byte, err error) {
	joined := joins.Get().(*[recordSize]byte)
	defer joins.Put(joined)
	for ; len(v) > 0 && maxRecords > 0 && err == nil; maxRecords-- {
		record := v[0][:min(len(v[0]), recordSize)]
		v = skip(v, len(record))
		if len(record) < recordSize && len(v) > 0 {
			n := copy(joined[:], record)
			for len(v) > 0 && n < recordSize {
				part := copy(joined[n:], v[0])
				v, n = skip(v, part), n+part
			}
			record = joined[:n]
		}
		_, err = c.Write(record)
	}
	return v, err
}

// records is the connection as crypto/tls sees it.
type records struct {
	Conn
	// paused keeps Read from reading the socket. Only the reader uses it.
	paused bool
	// err is why crypto/tls cannot write any more. Only the writer uses it.
	err error

	mu sync.Mutex // guards the fields below, and writing: the reader writes too, for an alert
	// batch collects the records, between collect and releaseLocked.
	batch  *[]byte
	vector [1][]byte
}

// Read implements net.Conn.
func (r *records) Read(b []byte) (int, error) {
	if r.paused {
		return 0, os.ErrDeadlineExceeded // after which crypto/tls can go on
	}
	return r.Conn.Read(b)
}

// Write implements net.Conn.
func (r *records) Write(b []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.batch == nil {
		return r.Conn.Write(b)
	}
	*r.batch = append(*r.batch, b...)
	return len(b), nil
}

func (r *records) collect() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.batch = batches.Get().(*[]byte)
}

func (r *records) sealedLocked() [][]byte {
	r.vector[0] = *r.batch
	return r.vector[:]
}

func (r *records) releaseLocked() {
	*r.batch = (*r.batch)[:0]
	batches.Put(r.batch)
	r.batch, r.vector[0] = nil, nil
}
