package brpc

import (
	"bufio"
	"fmt"
	"io"
	"time"

	"google.golang.org/protobuf/proto"
)

// read delivers answers until the connection fails.
func (c *Conn) read() error {
	r := bufio.NewReaderSize(c.socket, readBuffer)
	var meta Meta
	for {
		message, err := ReadFrame(r, &meta)
		if err != nil {
			return err
		}
		left := int(meta.GetPayloadSize())
		if call := c.answered(meta.GetCallId()); call != nil {
			if left, err = c.deliver(call, &meta, message, r); err != nil {
				return err
			}
		}
		if _, err := r.Discard(left); err != nil {
			return err
		}
	}
}

// answered returns the call that waits for the answer with an id, or nil.
func (c *Conn) answered(id int64) *Call {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.silentSince, c.heard = time.Time{}, true
	call := c.calls[id]
	for call != nil && call.state == callWriting { // the answer can come before the writer has noticed that it is done
		c.released.Wait()
		call = c.calls[id]
	}
	if call == nil || call.state == callQueued {
		return nil
	}
	delete(c.calls, id)
	if call.abandoned {
		call.done <- nil
		return nil
	}
	call.state = callReading
	return call
}

// deliver completes a call. It returns how many bytes of the payload it has left in r.
func (c *Conn) deliver(call *Call, meta *Meta, message []byte, r *bufio.Reader) (left int, err error) {
	var outcome error
	if code := meta.GetResponse().GetCode(); code != 0 {
		outcome = &RemoteError{Code: code, Text: meta.GetResponse().GetText()}
	} else if bad := proto.Unmarshal(message, call.Response); bad != nil {
		outcome = fmt.Errorf("%w: the answer to %s: %v", errProtocol, call.Method.Name, bad)
	}
	call.Received = int(meta.GetPayloadSize())
	left = call.Received
	if outcome == nil && len(call.Into) > 0 && left >= call.Skip+len(call.Into) {
		var skipped, read int
		if skipped, err = r.Discard(call.Skip); err == nil {
			read, err = io.ReadFull(r, call.Into)
		}
		left, outcome = left-skipped-read, err
	}
	c.mu.Lock()
	if call.abandoned && c.err == nil { // release has interrupted the read
		err = c.conn.SetReadDeadline(time.Time{})
	}
	call.state = callOver
	c.released.Broadcast()
	c.mu.Unlock()
	if call.then != nil {
		call.then(outcome)
	} else {
		call.done <- outcome
	}
	return left, err
}
