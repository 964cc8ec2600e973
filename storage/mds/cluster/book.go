package cluster

import (
	"fmt"
	"hash/fnv"

	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// bookOf returns backend.Instructions.Book: a hash of what chunkservers need to reach each other, never 0. With all
// servers in every answer, the traffic of the MDS would grow with the square of their number.
func bookOf(servers []store.Server) uint64 {
	h := fnv.New64a()
	for _, s := range servers {
		fmt.Fprintln(h, s.ID, s.UUID, s.Address, s.PeerAddress, s.Forgotten)
	}
	return max(h.Sum64(), 1)
}
