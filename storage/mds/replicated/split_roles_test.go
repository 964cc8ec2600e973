package replicated

import (
	"net"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/socket"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

// raftSpeaker has shown a certificate, and begins with the words of a raft link.
type raftSpeaker struct {
	socket.Conn
	role string
}

func (c raftSpeaker) RemoteAddr() net.Addr   { return backend.Peer{Role: c.role} }
func (raftSpeaker) Peek(int) ([]byte, error) { return []byte(raftnet.FirstWords), nil }

func TestOnlyAnMDSGetsToRaft(t *testing.T) {
	conn, _ := net.Pipe()
	defer conn.Close()
	for _, role := range []string{"mds", "gateway", "chunkserver", "admin", "viewer"} {
		if got := isLink(raftSpeaker{socket.Of(conn), role}); got != (role == "mds") {
			t.Errorf("%s: taken for a member: %v", role, got)
		}
	}
}
