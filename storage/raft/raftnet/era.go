package raftnet

import (
	"errors"

	"github.com/hashicorp/raft"
)

// EraTerms is how many terms an era has. Elections never use them up: an era begins only where one replica
// goes on without the others, with an entry in its log. So all who belong to the group since have an entry of
// that era.
const EraTerms = 1 << 44

var errGivenUp = errors.New("the candidate was given up: the group has gone on without its log")

// givenUp says whether a candidate has only heard of the era in which it stands. It gets no vote: those that
// were given up may be a majority of the group as they know it, and would depose the survivor.
func givenUp(v *raft.RequestVoteRequest) bool { return v.Term/EraTerms > v.LastLogTerm/EraTerms }
