package topology

import (
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// Member is an MDS as the MDS themselves see it.
type Member struct {
	ID      string `json:"id"`
	Address string `json:"address"`
	// State is leader, follower, joining (it has no vote yet) or down.
	State   string `json:"state"`
	Term    uint64 `json:"term"`
	Applied uint64 `json:"applied"`
	Trouble string `json:"trouble"`
	// Version is what `curve-nbd version` prints there. It is "" if that is not known.
	Version string `json:"version"`
}

// MembersOf describes the MDS of a cluster.
func MembersOf(infos []backend.MDSInfo) []Member {
	members := []Member{}
	for _, i := range infos {
		members = append(members, memberOf(i))
	}
	return members
}

func memberOf(i backend.MDSInfo) Member {
	m := Member{ID: fmt.Sprintf("mds%d", i.ID), Address: i.Address, State: "follower", Term: i.Term, Applied: i.Applied, Trouble: i.Trouble, Version: i.Program}
	switch {
	case !i.Alive:
		m.State = stateDown
	case i.Leads:
		m.State = "leader"
	case !i.Voter:
		m.State = stateJoining
	}
	return m
}
