package raftnode

import (
	"context"

	"github.com/hashicorp/raft"
)

// StoredConfiguration returns the newest configuration in a member's log and raft snapshots, without joining the
// group. It uses Self, Times, Machine, Log, Snapshots and Logger of the options. Raft reads the log and stores
// its term for this, and panics if either fails, so the log is guarded as it is at a start.
func StoredConfiguration(o Options) (conf raft.Configuration, err error) {
	log := newGuardedLog(context.Background(), o)
	defer log.stopWorking()
	_, unconnected := raft.NewInmemTransport("")
	_, err = log.start(func() (_ *raft.Raft, err error) {
		conf, err = raft.GetConfiguration(Config(o.Self, o.Times.Heartbeat, o.Logger), o.Machine, log, &log.ballots, o.Snapshots, unconnected)
		return nil, err
	})
	return conf, err
}
