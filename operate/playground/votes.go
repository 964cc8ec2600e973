package playground

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	// removedSuffix is for the directory of an MDS that was removed from the cluster.
	removedSuffix = ".removed"
	// exitNotFound is the exit code of an MDS that was removed from the cluster.
	exitNotFound = 3
	// sayVotesAfter is how long awaitVotes waits before it prints what it waits for.
	sayVotesAfter = 2 * time.Second
)

// awaitVotes waits until every MDS is a voter, since only then does the cluster survive the loss of one. MDS that were
// removed join again.
func (s *starter) awaitVotes(ctx context.Context, meta *remote.Meta, mds []started) error {
	if len(mds) <= 1 {
		return nil
	}
	begun, said, voters := time.Now(), false, 0
	for range waits.Polls(ctx) {
		if err := s.rejoinRemoved(ctx, mds); err != nil {
			return err
		}
		all, err := meta.MDS(ctx)
		if err != nil {
			return fmt.Errorf("ask who the MDS are: %w", err)
		}
		voters = 0
		for _, m := range all {
			if m.Voter && m.Alive {
				voters++
			}
		}
		if voters >= len(mds) {
			return s.awaitLearned(ctx, mds)
		}
		if !said && time.Since(begun) > sayVotesAfter {
			said = true
			s.note("waiting: %d of %d MDS have a vote", voters, len(mds))
		}
	}
	return notInTime(ctx, fmt.Sprintf("%d of %d MDS have a vote; see the logs in %s", voters, len(mds), s.Path()))
}

// awaitLearned waits until all clients know of the MDS that have just joined, because the older ones may be stopped
// next.
func (s *starter) awaitLearned(ctx context.Context, mds []started) error {
	ran := func(one started) bool { return one.child == nil }
	joined := func(one started) bool { return one.child != nil }
	if !slices.ContainsFunc(mds, ran) || !slices.ContainsFunc(mds, joined) {
		return nil
	}
	if !waits.Sleep(ctx, 2*remote.LearnsWithin) {
		return notInTime(ctx, "the MDS have joined just now")
	}
	return nil
}

// rejoinRemoved restarts the MDS that have exited because they were removed from the cluster. They join as new members, with
// empty directories.
func (s *starter) rejoinRemoved(ctx context.Context, mds []started) error {
	for i, one := range mds {
		err := s.exited(one)
		switch {
		case wasRemoved(err):
			aside := s.Path(one.ID + removedSuffix)
			s.note("%s was removed from the cluster, and joins it anew; its former directory is %s", one.ID, aside)
			if err := errors.Join(os.RemoveAll(aside), os.Rename(s.Path(one.ID), aside)); err != nil {
				return fmt.Errorf("set the directory of %s aside: %w", one.ID, err)
			}
		case err != nil:
			return err
		case one.child != nil || one.Process.Alive():
			continue
		}
		if mds[i], err = s.start(one.member); err == nil {
			err = s.awaitReady(ctx, mds[i])
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// wasRemoved says whether an MDS has ended because it was removed from the cluster.
func wasRemoved(err error) bool {
	var end *ExitError
	return errors.As(err, &end) && end.Code == exitNotFound
}

// joins says whether an MDS that starts on an empty directory joins others. The first one founds the
// cluster, unless another one has been there before.
func (s *starter) joins(m *member) bool {
	all := s.file.of(roleMDS)
	return m != all[0] || !s.begun(m) && slices.ContainsFunc(all, s.begun)
}

// begun says whether a server has a data directory.
func (s *starter) begun(m *member) bool {
	_, err := os.Stat(s.Path(m.ID))
	return err == nil
}
