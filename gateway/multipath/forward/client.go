package forward

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
)

// Caller waits for a reply.
type Caller interface {
	// Replied is called once, and must not block. The frame's head is valid only during the call. After an error, the
	// other gateway may or may not have received the request.
	Replied(Frame, error)
}

// Client makes calls on a link. A call ends only with its reply or with the link, never by a timeout. So a command that
// its sender has abandoned cannot arrive later on a link that is still in use.
type Client struct {
	*Link
	reading sync.WaitGroup

	mu      sync.Mutex         // guards all below
	pending map[uint64]pending // nil once the link has ended
	lastID  uint64
}

type pending struct {
	caller Caller
	into   [][]byte
}

// NewClient takes ownership of a link. The caller must Close the client.
func NewClient(l *Link) *Client {
	c := &Client{Link: l, pending: map[uint64]pending{}}
	c.reading.Go(c.read)
	return c
}

// Call sends a request without waiting. The data of the reply is read into the given memory. If the link has ended, Call
// returns false and never calls caller.
func (c *Client) Call(f *Frame, into [][]byte, caller Caller) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pending == nil {
		return false
	}
	c.lastID++
	f.ID, f.Len, f.Room = c.lastID, Length(f.Data), Length(into)
	c.pending[f.ID] = pending{caller, into}
	c.Send(f, nil)
	return true
}

// question is the Caller of Ask.
type question chan Frame

func (q question) Replied(f Frame, err error) {
	f.Head = nil
	if err == nil {
		q <- f
	}
	close(q)
}

// Ask sends a request and waits for its reply. The reply has one slice of data, and no head.
func (c *Client) Ask(ctx context.Context, f Frame) (Frame, error) {
	if q := make(question, 1); c.Call(&f, nil, q) {
		select {
		case reply, ok := <-q:
			if ok {
				return reply, nil
			}
		case <-ctx.Done():
			return Frame{}, ctx.Err()
		}
	}
	return Frame{}, context.Cause(c.life)
}

func (c *Client) read() {
	var err error
	for err == nil {
		err = c.readReply()
	}
	c.Link.Close(err) // afterwards the link no longer uses the callers' memory
	c.mu.Lock()
	left := c.pending
	c.pending = nil
	c.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(left)) {
		left[id].caller.Replied(Frame{}, context.Cause(c.life))
	}
}

func (c *Client) readReply() error {
	f, err := c.Receive()
	if err != nil {
		return err
	}
	c.mu.Lock()
	p, known := c.pending[f.ID]
	delete(c.pending, f.ID)
	c.mu.Unlock()
	if !known {
		return fmt.Errorf("%w: it answers no request", ErrMalformed)
	}
	if _, asked := p.caller.(question); asked {
		f.Data = make([][]byte, 1)
		f.Data[0], err = c.ReadAll(&f)
	} else if f.Len > Length(p.into) {
		err = fmt.Errorf("%w: it has more data than was asked for", ErrMalformed)
	} else {
		err = c.ReadData(&f, p.into)
	}
	if err != nil {
		c.Link.Close(err)
	}
	p.caller.Replied(f, err)
	return err
}

// Close returns when all calls have ended.
func (c *Client) Close(cause error) {
	c.fail(cause)
	c.reading.Wait()
}
