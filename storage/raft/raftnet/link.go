package raftnet

import (
	"bufio"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/bulk"
	"github.com/opencurve/curve-nbd/internal/socket"
)

// link is a connection after its handshake. Requests go one way, answers the other. It has two goroutines: one calls
// read, the other runs write. Waking the writing goroutine costs more than a small write, so a sender that finds the
// link idle writes its message itself.
type link struct {
	conn        socket.Conn
	kind        uint8
	peer        backend.ServerID
	incarnation uint64
	// serial numbers the inbound links in the order in which their connections were accepted.
	serial uint64
	// entries has the rest of the body of a large AppendEntries while it is being handled. Only the reading goroutine
	// uses it.
	entries [][]byte
	// unanswered counts the AppendEntries that were read, until their answers are queued.
	unanswered atomic.Int32

	// mu guards the fields below.
	mu sync.Mutex
	// work wakes the writing goroutine, and space wakes the senders that wait for a shorter queue.
	work, space sync.Cond
	// fill takes new messages. spare is nil while a batch is being written.
	fill, spare *batch
	// begun says that a non-blocking write has left the rest of a batch in the connection, for the writing goroutine to
	// send.
	begun bool
	// queued is the size of fill and of the batch that is being written.
	queued int
	closed error
	// calls has the requests that wait for an answer, by id. It is nil once the link is closed.
	calls  map[uint64]*call
	nextID uint64
	// pipes fail when the link breaks, even without calls on it.
	pipes map[*pipeline]struct{}
}

var errLinkClosed = errors.New("link closed")

func newLink(conn net.Conn, kind uint8, h hello) *link {
	l := &link{conn: socket.Of(conn), spare: &batch{}, kind: kind, peer: h.from, incarnation: h.incarnation, fill: &batch{}, calls: map[uint64]*call{}}
	l.work.L, l.space.L = &l.mu, &l.mu
	return l
}

// close breaks the connection and fails all calls on it. Only the first close has an effect.
func (l *link) close(err error) {
	l.mu.Lock()
	if l.closed != nil {
		l.mu.Unlock()
		return
	}
	l.closed = fmt.Errorf("%w: link to %v: %w", backend.ErrUnreachable, l.peer, err)
	err = l.closed
	calls, pipes := l.calls, l.pipes
	l.calls, l.pipes = nil, nil
	l.work.Broadcast()
	l.space.Broadcast()
	l.mu.Unlock()
	l.conn.Close()
	for _, c := range calls {
		c.fail(err)
	}
	for p := range pipes {
		p.fail(err)
	}
}

// addPipeline registers a pipeline, which then fails when the link breaks.
func (l *link) addPipeline(p *pipeline) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed != nil {
		return l.closed
	}
	if l.pipes == nil {
		l.pipes = map[*pipeline]struct{}{}
	}
	l.pipes[p] = struct{}{}
	return nil
}

func (l *link) removePipeline(p *pipeline) {
	l.mu.Lock()
	delete(l.pipes, p)
	l.mu.Unlock()
}

// isClosed says whether the link is of no use any more.
func (l *link) isClosed() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.closed != nil
}

// write sends what is queued until the link closes.
func (l *link) write() {
	var err error
	l.mu.Lock()
	for l.closed == nil && err == nil {
		if l.pendingLocked() {
			err = l.writeLocked(true)
			continue
		}
		l.work.Wait()
		if l.kind == kindData {
			// The copysets that are ready to run add their messages first.
			l.mu.Unlock()
			runtime.Gosched()
			l.mu.Lock()
		}
	}
	l.mu.Unlock()
	if err != nil {
		l.close(err)
	}
}

// pendingLocked says whether there is something to write, and no goroutine is writing.
func (l *link) pendingLocked() bool { return l.spare != nil && (l.begun || !l.fill.empty()) }

// writeLocked writes the queue. It unlocks mu meanwhile. Without wait, it cannot fail.
func (l *link) writeLocked(wait bool) (err error) {
	out, all := l.fill, true
	l.fill, l.spare = l.spare, nil
	l.mu.Unlock()
	if wait {
		l.conn.SetWriteDeadline(time.Now().Add(writeTimeout))
		err = l.conn.WriteBuffers(out.buffers())
	} else {
		all = l.conn.WriteNow(out.buffers())
	}
	l.mu.Lock()
	l.queued -= out.bytes
	out.reset()
	l.spare, l.begun = out, !all
	l.space.Broadcast()
	return err
}

// inlineBytes is the largest message that is sent without the writing goroutine.
const inlineBytes = 64 << 10

// sentLocked follows the addition of a message to the queue, whose size was before. It writes the message at once if
// the link is idle, and otherwise wakes the writing goroutine. It returns false if the queue is too long.
func (l *link) sentLocked(before int) bool {
	l.queued += l.fill.bytes - before
	if before == 0 && l.spare != nil && !l.begun && l.queued <= inlineBytes && !l.busyLocked() {
		_ = l.writeLocked(false)
	}
	if l.pendingLocked() {
		l.work.Signal()
	}
	limit := queueMax
	if l.kind == kindControl {
		limit = controlQueueMax
	}
	return l.queued <= limit
}

// busyLocked says whether a data link has other requests in flight. Then more messages are about to follow, and the
// writing goroutine sends them with one system call. One other request does not count: at queue depth 1, the slower
// follower is often one write behind.
func (l *link) busyLocked() bool {
	return l.kind == kindData && (len(l.calls) > 2 || l.unanswered.Load() > 1)
}

var errQueueFull = errors.New("peer does not read what it is sent")

// send queues a message with a copy of body. It never blocks.
func (l *link) send(h head, body []byte) {
	if h.kind == typeAppendAnswer {
		l.unanswered.Add(-1)
	}
	l.mu.Lock()
	if l.closed != nil {
		l.mu.Unlock()
		return
	}
	before := l.fill.bytes
	m := l.fill.begin()
	l.fill.arena = append(l.fill.arena, body...)
	m.end(h)
	ok := l.sentLocked(before)
	l.mu.Unlock()
	if !ok {
		l.close(errQueueFull)
	}
}

// request queues a request; c gets the answer. put writes the body. With bulk, request waits while
// the queue is long.
func (l *link) request(h head, c *call, bulk bool, put func(*message)) error {
	l.mu.Lock()
	for bulk && l.closed == nil && l.queued > queueBytes {
		l.space.Wait()
	}
	if l.closed != nil {
		defer l.mu.Unlock()
		return l.closed
	}
	l.nextID++
	h.id = l.nextID
	c.id = h.id
	l.calls[h.id] = c
	before := l.fill.bytes
	m := l.fill.begin()
	put(&m)
	m.end(h)
	ok := l.sentLocked(before)
	l.mu.Unlock()
	if !ok {
		l.close(errQueueFull)
	}
	return nil
}

// cancel removes a call whose caller does not wait any longer. It returns false if the call is
// being completed already.
func (l *link) cancel(c *call) (inTime bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.calls[c.id] != c {
		return false
	}
	delete(l.calls, c.id)
	return true
}

// removeCall removes the call with that id and returns it, or nil if its caller no longer waits.
func (l *link) removeCall(id uint64) *call {
	l.mu.Lock()
	c := l.calls[id]
	delete(l.calls, id)
	l.mu.Unlock()
	return c
}

// read calls handle for each message until the link breaks, and returns the reason. handle may keep
// the body of an AppendEntries or of a raft snapshot; all other bodies are overwritten. idle, if
// not 0, bounds the time between two messages.
func (l *link) read(idle time.Duration, handle func(h head, body []byte) error) error {
	in := bufio.NewReaderSize(l.conn, 64<<10)
	var scratch []byte
	for {
		if idle > 0 {
			l.conn.SetReadDeadline(time.Now().Add(idle))
		}
		raw, err := in.Peek(headBytes)
		if err != nil {
			return err
		}
		h, err := decodeHead(raw, l.kind)
		if err != nil {
			return err
		}
		sum := crc32.Checksum(raw[8:], castagnoli)
		in.Discard(headBytes)
		var body []byte
		switch {
		case h.kind == typeAppend && h.length >= bulk.MinBytes:
			body = make([]byte, appendHeadBytes)
		case h.kind == typeAppend || h.kind == typeSnapshot || h.kind == typeSnapshotPart:
			body = make([]byte, h.length)
		case int(h.length) > cap(scratch):
			scratch = make([]byte, h.length)
			fallthrough
		default:
			body = scratch[:h.length]
		}
		if _, err := io.ReadFull(in, body); err != nil {
			return err
		}
		if l.entries, err = readEntries(in, int(h.length)-len(body)); err != nil {
			return err
		}
		sum = crc32.Update(sum, castagnoli, body)
		for _, entry := range l.entries {
			sum = bulk.Update(sum, entry)
		}
		if sum != h.sum {
			return fmt.Errorf("%w: checksum %#x, want %#x: the network damages data", errWire, sum, h.sum)
		}
		if err := handle(h, body); err != nil {
			return err
		}
		l.entries = nil
	}
}
