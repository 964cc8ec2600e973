package raftnet

import (
	"bytes"
	"net"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/opencurve/curve-nbd/internal/socket"
)

// countingConn records the number of empty messages in each write.
type countingConn struct {
	socket.Conn
	writes []int
}

func (c *countingConn) WriteNow(v [][]byte) bool { return c.WriteBuffers(v) == nil }

func (c *countingConn) WriteBuffers(v [][]byte) error {
	c.writes = append(c.writes, len(bytes.Join(v, nil))/headBytes)
	return nil
}

func TestBusyLinkSendsItsAnswersTogether(t *testing.T) {
	for _, c := range []struct {
		requests int32
		want     []int
	}{{1, []int{1}}, {2, []int{1, 1}}, {100, []int{100}}} {
		synctest.Test(t, func(t *testing.T) {
			end, _ := net.Pipe()
			conn := &countingConn{Conn: socket.Of(end)}
			l := newLink(conn, kindData, hello{})
			defer l.close(errLinkClosed)
			l.unanswered.Store(c.requests)
			for range c.requests {
				l.send(head{kind: typeAppendAnswer}, nil)
			}
			go l.write()
			synctest.Wait()
			if !slices.Equal(conn.writes, c.want) {
				t.Errorf("%d answers were sent in writes of %v, want %v", c.requests, conn.writes, c.want)
			}
		})
	}
}
