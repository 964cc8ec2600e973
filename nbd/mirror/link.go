package mirror

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// link is one connection between the sites. Storage may keep either side busy for any length of time, so requests have
// no timeout. Instead both sides send pings, and a link ends when nothing arrives for the time silence. One goroutine
// reads, and any may write.
type link struct {
	conn io.ReadWriteCloser
	// fail ends the work that uses the link.
	fail    context.CancelCauseFunc
	in      *bufio.Reader
	silent  *time.Timer
	stop    context.CancelFunc
	running sync.WaitGroup

	mu  waits.Mutex // guards out
	out *bufio.Writer
}

// linkBuffer is the size of a link's read and write buffers, which batch small frames.
const linkBuffer = 64 << 10

func newLink(conn io.ReadWriteCloser, fail context.CancelCauseFunc) *link {
	ctx, stop := context.WithCancel(context.Background())
	l := &link{conn: conn, fail: fail, stop: stop, out: bufio.NewWriterSize(conn, linkBuffer)}
	l.in = bufio.NewReaderSize(l, linkBuffer)
	l.silent = time.AfterFunc(silence, func() { _, _ = l.broken(fmt.Errorf("it has been silent for %v", silence)), conn.Close() })
	l.running.Go(func() {
		for waits.Sleep(ctx, heartbeat) && l.write(frame{}, nil) == nil {
		}
	})
	return l
}

func (l *link) close() {
	l.stop()
	l.fail(net.ErrClosed)
	_ = l.conn.Close()
	l.running.Wait()
	l.silent.Stop()
}

// linkBroken is the prefix of the error of a broken link.
const linkBroken = "the other site has become"

func (l *link) broken(err error) error {
	if err != nil {
		err = fmt.Errorf(linkBroken+" %w: %v", backend.ErrUnreachable, err)
		l.fail(err)
	}
	return err
}

// Read reads from the connection. Only the time spent in Read counts as silence of the other site.
func (l *link) Read(p []byte) (int, error) {
	l.silent.Reset(silence)
	defer l.silent.Stop()
	return l.conn.Read(p)
}

func (l *link) readFull(p []byte) error {
	_, err := io.ReadFull(l.in, p)
	return l.broken(err)
}

// next returns the next frame that is not a ping. The caller must read its payload.
func (l *link) next() (f frame, err error) {
	for f.kind == kindPing && err == nil {
		var b [headerBytes]byte
		if err = l.readFull(b[:]); err == nil {
			f, err = decodeFrame(b)
		}
	}
	return f, err
}

// decode reads and decodes the payload of a message. It allocates memory as the bytes arrive, and does not trust the
// length in the header.
func (l *link) decode(f frame, message any) error {
	var text bytes.Buffer
	if f.kind != kindMessage {
		return errMalformed
	} else if _, err := io.CopyN(&text, l.in, f.length); err != nil {
		return l.broken(err)
	} else if bytes.Count(text.Bytes(), []byte(",")) > maxValues || json.Unmarshal(text.Bytes(), message) != nil {
		return errMalformed
	}
	return nil
}

// maxValues bounds the JSON values of a message. A message full of empty values would otherwise take many times its size
// in memory once it is decoded.
const maxValues = 3 * pairing.MaxMembers * backend.MaxStoredSnapshots

func (l *link) receive(message any) error {
	f, err := l.next()
	if err != nil {
		return err
	}
	return l.decode(f, message)
}

// write sends a frame. Data and zeros may stay in the buffer until the next message or ping.
func (l *link) write(f frame, payload []byte) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	header := f.encode()
	_, _ = l.out.Write(header[:]) // bufio.Writer returns the error again from the next call
	_, err := l.out.Write(payload)
	if f.kind <= kindMessage {
		err = l.out.Flush()
	}
	return l.broken(err)
}

func (l *link) send(message any) error {
	text, err := json.Marshal(message)
	if err != nil {
		return err
	}
	return l.write(frame{kind: kindMessage, length: int64(len(text))}, text)
}

// caller is the end of a link that has dialled, and sends the requests.
type caller struct {
	*link
	// life ends with the link. Its cause says why.
	life    context.Context
	answers chan answer
	// gateway is the URI of the other end.
	gateway string
}

func newCaller(ctx context.Context, conn io.ReadWriteCloser, gateway string) *caller {
	life, fail := context.WithCancelCause(ctx)
	c := &caller{newLink(conn, fail), life, make(chan answer, 1), gateway}
	context.AfterFunc(life, func() { _ = conn.Close() })
	c.running.Go(func() {
		for life.Err() == nil {
			var a answer
			if err := c.receive(&a); err != nil || a.err() != nil {
				fail(cmp.Or(err, a.err()))
				return
			}
			select {
			case c.answers <- a:
			default:
				fail(errMalformed)
			}
		}
	})
	return c
}

func (c *caller) call(r request) (answer, error) {
	if err := c.send(r); err != nil {
		return answer{}, orCause(c.life, err)
	}
	select {
	case a := <-c.answers:
		return a, nil
	case <-c.life.Done():
		return answer{}, context.Cause(c.life)
	}
}

// orCause returns nil if err is nil. Otherwise it returns the cause of ctx if that has ended, because err is then only a
// consequence, or else err.
func orCause(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	return cmp.Or(context.Cause(ctx), err)
}
