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

// link is one connection between the sites. Storage may keep either side busy for any time, so both send pings, and only
// silence ends a link. One goroutine reads, and any may write.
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

// linkBuffer collects small frames.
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

// linkBroken begins the error of a link.
const linkBroken = "the other site has become"

func (l *link) broken(err error) error {
	if err != nil {
		err = fmt.Errorf(linkBroken+" %w: %v", backend.ErrUnreachable, err)
		l.fail(err)
	}
	return err
}

// Read reads from the connection, and counts only that time as silence.
func (l *link) Read(p []byte) (int, error) {
	l.silent.Reset(silence)
	defer l.silent.Stop()
	return l.conn.Read(p)
}

func (l *link) readFull(p []byte) error {
	_, err := io.ReadFull(l.in, p)
	return l.broken(err)
}

// next returns the next frame that is no ping. The caller reads its payload.
func (l *link) next() (f frame, err error) {
	for f.kind == kindPing && err == nil {
		var b [headerBytes]byte
		if err = l.readFull(b[:]); err == nil {
			f, err = decodeFrame(b)
		}
	}
	return f, err
}

// decode reads the payload of a message. Its memory grows only with what arrives.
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

// maxValues keeps a message of empty values from taking many times its size once it is decoded.
const maxValues = 3 * pairing.MaxMembers * backend.MaxStoredSnapshots

func (l *link) receive(message any) error {
	f, err := l.next()
	if err != nil {
		return err
	}
	return l.decode(f, message)
}

// write sends a frame. Data and zeros may wait for the next message.
func (l *link) write(f frame, payload []byte) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	header := f.encode()
	_, _ = l.out.Write(header[:]) // The writer keeps an error.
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

// caller is the primary's end of a link.
type caller struct {
	*link
	// life ends with the link, and has the cause.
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

// orCause returns why a context has ended, in place of an error that this has caused.
func orCause(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	return cmp.Or(context.Cause(ctx), err)
}
