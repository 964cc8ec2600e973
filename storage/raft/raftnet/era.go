package raftnet

import (
	"errors"

	"github.com/hashicorp/raft"
)

// EraTerms is how many terms an era has. An era begins when an operator recovers a group from one replica: that replica
// jumps to a term of the next era, and appends an entry in it. Elections never use up an era's terms. So every member
// of the recovered group has an entry of that era.
const EraTerms = 1 << 44

var errGivenUp = errors.New("the candidate was given up: the group has gone on without its log")

// givenUp says whether a candidate stands in an era of which it has no entry, which means that the group was recovered
// without it. It gets no vote: the abandoned replicas may be a majority of the old configuration, and would depose the
// survivor.
func givenUp(v *raft.RequestVoteRequest) bool { return v.Term/EraTerms > v.LastLogTerm/EraTerms }
