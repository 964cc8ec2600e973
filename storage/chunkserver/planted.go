//go:build planted

package chunkserver

import "github.com/opencurve/curve-nbd/backend"

// ListedChunks returns the chunks and layers that the running replicas list. The simulation counts
// every other chunk file as orphaned.
func (s *Server) ListedChunks() (listed []backend.ChunkID) {
	for _, id := range s.hosts.ids() {
		if r := s.replicas.get(id); r != nil {
			listed = append(listed, r.ChunkIDs()...)
		}
	}
	return listed
}
