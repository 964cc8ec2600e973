package cluster

import "github.com/opencurve/curve-nbd/backend"

// isRelease1 says whether a chunkserver is of release 1, which does not report the sizes of its copysets. While some
// report them and some do not, those that do would seem to be fuller.
func isRelease1(s backend.ServerInfo) bool {
	return !s.Silent && s.State != backend.ServerOffline && s.ReserveBytes == 0
}
