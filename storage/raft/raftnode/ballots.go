package raftnode

import (
	"fmt"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
)

// The keys under which raft stores its term and its vote: LastVoteTerm, then LastVoteCand.
const (
	KeyTerm          = "CurrentTerm"
	keyVoteTerm      = "LastVoteTerm"
	keyVoteCandidate = "LastVoteCand"
)

// StableLog is what Ballots needs of a log. *raftlog.Group implements it.
type StableLog interface {
	raft.StableStore
	SetAll(...raftlog.Pair) error
}

// Ballots adapts a log to raft's StableStore. Raft stores a vote as two values: first the term, then the candidate.
// Ballots keeps the term in memory until it has the candidate, so that one sync stores both. On the disk the candidate
// comes first. In raft's order, a power cut between the two would leave the new term with the candidate of an older
// vote, who would then get this vote too, whatever its log.
//
// Raft also stores its term again whenever it becomes a follower. This is skipped if the term is
// stored already: a new leader would otherwise wait for the sync of each follower that stood for
// election too, and on a slow disk step down because it does not hear from them.
type Ballots struct {
	StableLog
	// stored is the current term that was made durable last, 0 if not known.
	stored atomic.Uint64
	// term is that of the vote that is being stored, nil for none. Raft stores votes
	// on its main goroutine only.
	term *uint64
	// Hold, unless nil, is given each error, and returns what raft is told instead. Raft panics on
	// most of them.
	Hold func(error) error
}

func (b *Ballots) held(err error) error {
	if err == nil || b.Hold == nil {
		return err
	}
	return b.Hold(err)
}

var _ raft.StableStore = (*Ballots)(nil)

// SetUint64 implements raft.StableStore.
func (b *Ballots) SetUint64(key []byte, val uint64) error {
	switch string(key) {
	case KeyTerm:
		return b.setTerm(key, val)
	case keyVoteTerm:
		b.term = &val
		return nil
	}
	return b.held(b.StableLog.SetUint64(key, val))
}

// setTerm never lowers the stored term: a replica that forgets a term may vote in it twice, or accept
// entries of a deposed leader.
func (b *Ballots) setTerm(key []byte, term uint64) error {
	switch stored := b.stored.Load(); {
	case term < stored:
		return b.held(fmt.Errorf("raft tries to go back from term %d to term %d", stored, term))
	case term == stored:
		if now, err := b.GetUint64(key); err == nil && now == term {
			return nil
		}
	}
	if err := b.StableLog.SetUint64(key, term); err != nil {
		return b.held(err)
	}
	b.stored.Store(term)
	return nil
}

// Set implements raft.StableStore.
func (b *Ballots) Set(key, val []byte) error {
	if string(key) != keyVoteCandidate || b.term == nil {
		return b.held(b.StableLog.Set(key, val))
	}
	term := raftlog.Uint64(keyVoteTerm, *b.term)
	b.term = nil
	return b.held(b.SetAll(raftlog.Pair{Key: keyVoteCandidate, Val: val}, term))
}
