package brpc

import (
	"runtime"
	"slices"
	"time"
)

// write sends the queued calls in batches, until the connection fails.
func (c *Conn) write() error {
	var buffers [][]byte
	for {
		var lender *Call
		buffers, lender = c.nextBatch(buffers[:0])
		if len(buffers) == 0 {
			select {
			case <-c.wakeup:
				c.awaitBatch()
				continue
			case <-c.broken:
				return nil
			}
		}
		err := c.socket.WriteBuffers(buffers)
		clear(buffers)
		c.sent(lender, err)
		if err != nil {
			return err
		}
	}
}

// awaitBatch lets other goroutines add their calls first, unless there is only one call. A write to a socket costs
// far more than a call does.
func (c *Conn) awaitBatch() {
	c.mu.Lock()
	busy := len(c.calls) > 1
	c.mu.Unlock()
	if busy {
		runtime.Gosched()
	}
}

// nextBatch takes calls from the queue, up to the first one whose payload is not in its frame.
func (c *Conn) nextBatch(buffers [][]byte) (_ [][]byte, lender *Call) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.sending || len(c.queue) == 0 {
		return buffers, nil
	}
	c.sending = true
	taken := 0
	for ; taken < len(c.queue) && lender == nil; taken++ {
		call := c.queue[taken]
		call.state, buffers = callSent, append(buffers, call.frame)
		if len(call.Payload) > CopyUpTo {
			call.state, buffers, lender = callWriting, append(buffers, call.Payload), call
		}
	}
	c.queue = slices.Delete(c.queue, 0, taken)
	return buffers, lender
}

// sent is called after every write to the connection. lender is the call whose payload buffer the write has used, or
// nil.
func (c *Conn) sent(lender *Call, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil {
		c.failLocked(err)
	}
	c.sending = false
	if len(c.queue) > 0 {
		c.wake()
	}
	if lender != nil {
		if lender.abandoned {
			_ = c.conn.SetWriteDeadline(time.Time{})
		}
		lender.state = callSent
		c.released.Broadcast()
	}
}
