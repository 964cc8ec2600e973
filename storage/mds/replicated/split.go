package replicated

import (
	"net"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/socket"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

// Split divides the connections of one listener into the raft links of other members and all others, which speak gRPC.
// Closing either listener leaves the other one open.
func Split(on net.Listener) (links, rest net.Listener) { return socket.Split(on, isLink) }

// isLink looks at the first bytes. Only an MDS gets to raft.
func isLink(conn socket.Conn) bool {
	if from, known := conn.RemoteAddr().(backend.Peer); known && from.Role != "mds" {
		return false
	}
	first, _ := conn.Peek(len(raftnet.FirstWords))
	return string(first) == raftnet.FirstWords
}
