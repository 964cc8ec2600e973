package image

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"path/filepath"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/nbd/client"
)

// serveWithoutEnd offers an empty export with no options, and keeps the connection open until ctx ends.
func serveWithoutEnd(ctx context.Context, l net.Listener) {
	nc, err := l.Accept()
	if err != nil {
		return
	}
	defer nc.Close()
	_, _ = io.WriteString(nc, "NBDMAGICIHAVEOPT\x00\x03")
	_, _ = io.CopyN(io.Discard, nc, 4)
	var option struct {
		Magic        uint64
		Kind, Length uint32
	}
	reply := func(kind uint32, data []byte) {
		_ = binary.Write(nc, binary.BigEndian, []uint32{0x3e889, 0x045565a9, option.Kind, kind, uint32(len(data))})
		_, _ = nc.Write(data)
	}
	for binary.Read(nc, binary.BigEndian, &option) == nil {
		_, _ = io.CopyN(io.Discard, nc, int64(option.Length))
		if option.Kind == uint32(client.OptGo) {
			reply(uint32(client.RepInfo), []byte{11: byte(client.HasFlags)})
			reply(uint32(client.RepAck), nil)
			break
		}
		reply(uint32(client.RepErrUnsup), nil)
	}
	<-ctx.Done()
}

func TestSourceThatNeverClosesDoesNotHoldUpTheEnd(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "s")
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go serveWithoutEnd(t.Context(), l)
	source, err := Open(t.Context(), "nbd+unix:///?socket="+path, OpenOptions{})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
	defer cancel()
	if err := source.Close(ctx); err != nil || ctx.Err() != nil {
		t.Errorf("got %v and %v", err, ctx.Err())
	}
}
