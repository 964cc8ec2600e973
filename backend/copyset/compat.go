package copyset

import (
	"errors"
	"math"

	"github.com/opencurve/curve-nbd/backend"
)

// This file serves release 1 during a rolling upgrade.

// leadersHistory asks the leader. Release 1 keeps no history, and counts as having every entry.
func (s *raftStorage) leadersHistory() (History, error) {
	leader, _ := s.node.Leader()
	h, err := s.opts.Peers.History(s.ctx, leader, s.opts.ID)
	if errors.Is(err, backend.ErrNotSupported) {
		return History{Last: math.MaxUint64}, nil
	}
	return h, err
}
