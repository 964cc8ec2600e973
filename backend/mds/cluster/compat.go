package cluster

import (
	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/internal/version"
)

// isRelease1 says whether a chunkserver is of release 1, which does not report the sizes of its copysets. While some
// report them and some do not, those that do would seem to be fuller.
func isRelease1(s backend.ServerInfo) bool {
	return !s.Silent && s.State != backend.ServerOffline && s.ReserveBytes == 0
}

// release returns the version of a chunkserver, also of one that reports none. It is 0 before the first heartbeat.
func (s *server) release() uint32 {
	switch {
	case s.heartbeat == 0 || s.version != 0:
		return s.version
	case s.reserve == 0:
		return version.Release1
	}
	return version.Release2
}
