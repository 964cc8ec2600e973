package forward

import (
	"bytes"
	"errors"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

type callerFunc func(Frame, error)

func (f callerFunc) Replied(reply Frame, err error) { f(reply, err) }

func pipe(t *testing.T) (*Client, *Link) {
	near, far := net.Pipe()
	c, l := NewClient(NewLink(t.Context(), near, time.Second)), NewLink(t.Context(), far, time.Hour)
	t.Cleanup(func() { c.Close(nil); l.Close(nil) })
	return c, l
}

func TestRepliesFindTheirCallsInAnyOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, far := pipe(t)
		var ended sync.WaitGroup
		var replies []Frame
		for _, n := range []int{0, 1, 4096, 70_000, MaxData} {
			out, in := bytes.Repeat([]byte{byte(n + 1)}, n), make([]byte, n)
			ended.Add(1)
			c.Call(&Frame{Data: [][]byte{out[:n/3], out[n/3:]}}, [][]byte{in[:n/2], in[n/2:]}, callerFunc(func(_ Frame, err error) {
				defer ended.Done()
				if err != nil || !bytes.Equal(in, out) {
					t.Errorf("%d bytes do not come back: %v", n, err)
				}
			}))
			f, _ := far.Receive()
			data, _ := far.ReadAll(&f)
			replies = append(replies, Frame{ID: f.ID, Len: f.Len, Data: [][]byte{data}})
		}
		for _, f := range slices.Backward(replies) {
			far.Send(&f, nil)
		}
		ended.Wait()
	})
}

func TestCallsEndWithTheirLink(t *testing.T) {
	for _, c := range []struct {
		reply *Frame
		want  error
	}{{nil, ErrSilent}, {&Frame{ID: 2}, ErrMalformed}, {&Frame{ID: 1, Len: 9}, ErrMalformed}, {&Frame{ID: 1, Len: MaxData + 1}, ErrMalformed}} {
		synctest.Test(t, func(t *testing.T) {
			near, far := pipe(t)
			ended := make(chan error, 1)
			near.Call(&Frame{}, [][]byte{make([]byte, 8)}, callerFunc(func(_ Frame, err error) { ended <- err }))
			if c.reply != nil {
				far.Send(c.reply, nil)
			}
			if err := <-ended; !errors.Is(err, c.want) {
				t.Errorf("after %+v: got %v", c.reply, err)
			}
			if _, err := near.Ask(t.Context(), Frame{}); !errors.Is(err, c.want) {
				t.Errorf("after %+v, the next call gets %v", c.reply, err)
			}
		})
	}
}

func FuzzFrame(f *testing.F) {
	f.Add((&Frame{Kind: 1, Outcome: 2, Len: 3, Room: 4, Lane: 5, ID: 6, ChangeNumber: 7, Head: []byte("head")}).appendFront(nil))
	f.Add(bytes.Repeat([]byte{0xff}, 64))
	f.Fuzz(func(t *testing.T, b []byte) {
		got, err := readFront(bytes.NewReader(b), new([MaxHead]byte))
		if err == nil && (max(got.Len, got.Room) > MaxData || !bytes.HasPrefix(b, got.appendFront(nil))) {
			t.Errorf("%x is read as %+v", b, got)
		}
	})
}
