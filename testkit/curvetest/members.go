package curvetest

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
)

// Unlist makes the MDS leave a chunkserver out of the members of all copysets, as it does with a new member until
// the next heartbeat.
func (c *Cluster) Unlist(chunkserver int) {
	c.locked(func() { c.names.unlisted = uint32(chunkserver + 1) })
}

func (n *namespace) listedMembers() []*curvepb.Location {
	return slices.DeleteFunc(n.cluster.store.locations(), func(l *curvepb.Location) bool { return l.GetId() == n.unlisted })
}

func (n *namespace) getChunkserver(r *curvepb.ChunkserverRequest) proto.Message {
	const notFound = -6
	for _, l := range n.cluster.store.locations() {
		if l.GetIp() == r.GetIp() && l.GetPort() == r.GetPort() {
			found := &curvepb.Chunkserver{Id: l.Id, Ip: l.Ip, Port: l.Port, ExternalIp: l.ExternalIp}
			return &curvepb.ChunkserverResponse{Status: new(int32(0)), Chunkserver: found}
		}
	}
	return &curvepb.ChunkserverResponse{Status: new(int32(notFound))}
}
