package brpc_test

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend/curvebs/brpc"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
)

func chunkRequest(op int32, size int) *curvepb.ChunkRequest {
	return &curvepb.ChunkRequest{Op: &op, Pool: new(uint32(1)), Copyset: new(uint32(1)), Chunk: new(uint64(1)), Size: new(uint32(size))}
}

func readCall(size int) *brpc.Call {
	return &brpc.Call{Method: curvepb.ReadChunk, Request: chunkRequest(curvepb.OpRead, size), Response: new(curvepb.StatusResponse), Into: make([]byte, size)}
}

func writeCall(size int) *brpc.Call {
	return &brpc.Call{Method: curvepb.WriteChunk, Request: chunkRequest(curvepb.OpWrite, size), Response: new(curvepb.StatusResponse), Payload: make([]byte, size)}
}

func answerFrame(id int64, payload []byte) []byte {
	frame, _ := brpc.AppendFrame(nil, &brpc.Meta{Response: &brpc.ResponseMeta{}, CallId: &id}, &curvepb.StatusResponse{Status: new(int32(0))}, len(payload))
	return append(frame, payload...)
}

// peer is a client, and the server's end of its connection, which has no buffer.
type peer struct {
	*testing.T
	client *brpc.Conn
	server net.Conn
	in     *bufio.Reader
}

func withPeer(t *testing.T, test func(peer)) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		p := peer{t, brpc.NewConn(client), server, bufio.NewReader(server)}
		defer p.client.Close()
		test(p)
	})
}

// start makes a call that is given up after a second.
func (p peer) start(call *brpc.Call) <-chan error {
	done := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(p.Context(), time.Second)
		defer cancel()
		done <- p.client.Do(ctx, call)
	}()
	synctest.Wait()
	return done
}

// receive reads a request, and returns its id.
func (p peer) receive() int64 {
	var meta brpc.Meta
	if _, err := brpc.ReadFrame(p.in, &meta); err != nil {
		p.Fatal(err)
	}
	if _, err := p.in.Discard(int(meta.GetPayloadSize())); err != nil {
		p.Fatal(err)
	}
	return meta.GetCallId()
}

func (p peer) send(b []byte) {
	if _, err := p.server.Write(b); err != nil {
		p.Fatal(err)
	}
}

// Such a write would end every chunkserver of its copyset.
func TestWriteWhoseSizeDiffersFromItsPayloadIsNotSent(t *testing.T) {
	withPeer(t, func(p peer) {
		for _, size := range []int{0, 4095, 8192} {
			call := writeCall(4096)
			call.Payload = make([]byte, size)
			if err := <-p.start(call); !errors.Is(err, brpc.ErrNotSent) {
				p.Errorf("a payload of %d bytes: %v", size, err)
			}
		}
		_ = p.server.SetDeadline(time.Now().Add(time.Minute))
		if n, _ := p.server.Read(make([]byte, 1)); n > 0 {
			p.Error("a byte was sent")
		}
	})
}

func TestAnswersFindTheirCallsInAnyOrder(t *testing.T) {
	withPeer(t, func(p peer) {
		first, second := readCall(2), readCall(2)
		second.Skip = 1
		firstDone, firstID := p.start(first), p.receive()
		secondDone, secondID := p.start(second), p.receive()
		p.send(answerFrame(99, []byte("of nobody")))
		p.send(answerFrame(secondID, []byte("abcd")))
		p.send(answerFrame(firstID, []byte("xy")))
		if err := errors.Join(<-firstDone, <-secondDone); err != nil || string(first.Into) != "xy" || string(second.Into) != "bc" || second.Received != 4 {
			p.Errorf("got %q and %q of %d, %v", first.Into, second.Into, second.Received, err)
		}
	})
}

func TestReadThatIsGivenUpInMidAnswerLeavesItsBufferAndTheConnectionAlone(t *testing.T) {
	withPeer(t, func(p peer) {
		call := readCall(1 << 20)
		done := p.start(call)
		answer := answerFrame(p.receive(), bytes.Repeat([]byte{1}, 1<<20))
		p.send(answer[:1<<19])
		if err := <-done; !errors.Is(err, context.DeadlineExceeded) {
			p.Fatal(err)
		}
		clear(call.Into)
		p.send(answer[1<<19:])
		next := readCall(2)
		done = p.start(next)
		p.send(answerFrame(p.receive(), []byte("ok")))
		if err := <-done; err != nil || string(next.Into) != "ok" || bytes.Contains(call.Into, []byte{1}) {
			p.Errorf("the next call gets %q, %v; or the first buffer was written to", next.Into, err)
		}
	})
}

func TestWriteThatIsGivenUpInMidPayloadEndsTheConnection(t *testing.T) {
	withPeer(t, func(p peer) {
		stuck := p.start(writeCall(1 << 20))
		queued := p.start(writeCall(4096))
		if _, err := io.ReadFull(p.server, make([]byte, 1000)); err != nil {
			p.Fatal(err)
		}
		if err := <-stuck; err == nil || errors.Is(err, brpc.ErrNotSent) || !p.client.Broken() {
			p.Errorf("the write that was begun: %v; broken: %v", err, p.client.Broken())
		}
		if err := <-queued; !errors.Is(err, brpc.ErrNotSent) {
			p.Errorf("the write behind it: %v", err)
		}
	})
}

func TestSettleResetsTheConnectionOnlyWithoutAnAnswer(t *testing.T) {
	withPeer(t, func(p peer) {
		for _, answered := range []bool{true, false} {
			call := writeCall(4096)
			done, id := p.start(call), p.receive()
			<-done
			if answered {
				p.send(answerFrame(id, nil))
			}
			if got := p.client.Settle(call, time.Second); got != answered || p.client.Broken() == answered {
				p.Errorf("answered %v: Settle says %v, broken %v", answered, got, p.client.Broken())
			}
		}
	})
}

func TestStartedCallEndsExactlyOnce(t *testing.T) {
	for name, c := range map[string]struct {
		meanwhile func(p peer, answer []byte)
		succeeds  bool
	}{
		"answered":      {func(p peer, answer []byte) { p.send(answer) }, true},
		"unanswered":    {func(peer, []byte) {}, false},
		"half answered": {func(p peer, answer []byte) { p.send(answer[:len(answer)-2]) }, false},
		"broken":        {func(p peer, _ []byte) { p.server.Close() }, false},
	} {
		t.Run(name, func(t *testing.T) {
			withPeer(t, func(p peer) {
				call, outcomes := readCall(4), make(chan error, 3)
				p.client.Start(call, func(err error) { outcomes <- err })
				c.meanwhile(p, answerFrame(p.receive(), []byte("data")))
				synctest.Wait()
				p.client.Cancel(call)
				synctest.Wait()
				p.client.Cancel(call)
				if n := len(outcomes); n != 1 || (<-outcomes == nil) != c.succeeds {
					p.Errorf("%d outcomes, or the wrong one", n)
				}
			})
		})
	}
}

func TestCancelledWriteEndsOnceAndCanBeSettled(t *testing.T) {
	for _, answered := range []bool{true, false} {
		withPeer(t, func(p peer) {
			call, outcomes := writeCall(4096), make(chan error, 3)
			p.client.Start(call, func(err error) { outcomes <- err })
			id := p.receive()
			p.client.Cancel(call)
			p.client.Cancel(call)
			if answered {
				p.send(answerFrame(id, nil))
			}
			if got := p.client.Settle(call, time.Second); got != answered {
				p.Errorf("answered %v: Settle says %v", answered, got)
			}
			synctest.Wait()
			if n, err := len(outcomes), <-outcomes; n != 1 || err == nil || errors.Is(err, brpc.ErrNotSent) {
				p.Errorf("answered %v: %d outcomes, the first is %v", answered, n, err)
			}
		})
	}
}

func TestWriteThatIsCancelledEarlyIsNotSent(t *testing.T) {
	withPeer(t, func(p peer) {
		unstarted, queued, outcomes := writeCall(4096), writeCall(4096), make(chan error, 2)
		p.client.Cancel(unstarted)
		p.client.Start(unstarted, func(err error) { outcomes <- err })
		p.start(readCall(4)) // keeps the writer busy
		p.client.Start(queued, func(err error) { outcomes <- err })
		p.client.Cancel(queued)
		for range 2 {
			if err := <-outcomes; !errors.Is(err, brpc.ErrNotSent) {
				p.Errorf("got %v", err)
			}
		}
	})
}

func TestBadAnswersFailTheCall(t *testing.T) {
	good := answerFrame(1, []byte("data"))
	withSizes := func(all, meta uint32) []byte {
		return append(binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32([]byte("PRPC"), all), meta), good[12:]...)
	}
	for name, answer := range map[string][]byte{
		"HTTP":                 []byte("HTTP/1.1 400 Bad Request\r\n\r\n"),
		"huge":                 withSizes(1<<32-1, uint32(good[11])),
		"more meta than frame": withSizes(4, 8),
		"payload beyond frame": withSizes(uint32(good[11]), uint32(good[11])),
		"cut in the message":   good[:len(good)-5],
		"cut in the payload":   good[:len(good)-1],
	} {
		t.Run(name, func(t *testing.T) {
			withPeer(t, func(p peer) {
				done := p.start(readCall(4))
				p.receive()
				p.send(answer)
				p.server.Close()
				if err := <-done; err == nil || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, brpc.ErrNotSent) {
					p.Errorf("got %v", err)
				}
			})
		})
	}
}

// Whatever a server sends, a call ends, and succeeds only with a complete answer.
func FuzzAnswer(f *testing.F) {
	refusal, _ := brpc.AppendFrame(nil, &brpc.Meta{Response: &brpc.ResponseMeta{Code: new(int32(brpc.CodeNoMethod)), Text: new("no")}, CallId: new(int64(1))}, nil, 0)
	f.Add(answerFrame(1, []byte("data")))
	f.Add(append(answerFrame(2, nil), answerFrame(1, []byte("more data"))...))
	f.Add(refusal)
	f.Fuzz(func(t *testing.T, answer []byte) {
		withPeer(t, func(p peer) {
			call := readCall(4)
			done := p.start(call)
			p.receive()
			_, _ = p.server.Write(answer)
			p.server.Close()
			switch err := <-done; {
			case errors.Is(err, context.DeadlineExceeded):
				p.Error("the call has not noticed the end of the connection")
			case err == nil && call.Received >= 4 && !bytes.Contains(answer, call.Into):
				p.Errorf("the call has got %q, which was not sent", call.Into)
			}
		})
	})
}
