package nbd_test

import (
	"bytes"
	"io"
	"testing"

	"github.com/opencurve/curve-nbd/nbd/client"
)

func TestLargeWriteThatIsBrokenOffTearsNoSector(t *testing.T) {
	const off, length, sent = 100, 2 * mib, mib + 8192
	tg := serve(t, setup{})
	w := attach(t, tg, client.SimpleReplies)
	request := client.AppendRequest(nil, client.SimpleReplies, client.Header{Command: client.CmdWrite, Offset: off, Length: length})
	_, err := w.NetConn().Write(append(request, bytes.Repeat([]byte{7}, sent)...))
	must(t, err)
	must(t, w.NetConn().(interface{ CloseWrite() error }).CloseWrite())
	_, _ = io.Copy(io.Discard, w.NetConn()) // until the server has done what it will

	w = attach(t, tg, client.SimpleReplies)
	_, err = w.NetConn().Write(client.AppendRequest(nil, client.SimpleReplies, client.Header{Command: client.CmdRead, Length: length}))
	must(t, err)
	const replyHead = 16
	reply := make([]byte, replyHead+length)
	_, err = io.ReadFull(w.NetConn(), reply)
	must(t, err)
	written := bytes.Count(reply[replyHead:], []byte{7})
	if written == 0 || (off+written)%512 != 0 {
		t.Errorf("%d bytes from offset %d on were written", written, off)
	}
}
