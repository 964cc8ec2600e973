package backend

import "strings"

// LostData begins the trouble of a replica with blocks that no other replica has either.
const LostData = "data is damaged on all replicas"

// OnlyLostData says whether LostData is all the trouble that a chunkserver reports. Such a server is as good as
// any other. It names its own trouble first, and then that of each copyset.
func OnlyLostData(trouble string) bool {
	if !strings.HasPrefix(trouble, "copyset ") {
		return false
	}
	parts := strings.Split(trouble, "; copyset ")
	for i, part := range parts {
		_, what, _ := strings.Cut(part, ": ")
		cutShort := i > 0 && i == len(parts)-1 && strings.HasPrefix(LostData, what)
		if !strings.HasPrefix(what, LostData) && !cutShort {
			return false
		}
	}
	return true
}
