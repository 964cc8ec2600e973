package replicated

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/planted"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
	"github.com/opencurve/curve-nbd/storage/storekey"
)

// Options of a Member. Zero values stand for the defaults.
type Options struct {
	// Address is where the others and clients reach this member, HOST:PORT.
	Address string
	// Links accepts the raft links of the others: see Split. The Member closes it.
	Links net.Listener
	// Dial makes connections to other members; net.Dialer by default.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	// Join has addresses of members of the group that a new directory joins. Without any, it founds a group.
	Join []string
	// Begin is called when this member starts to lead, with the store for that term. end is called when the term is
	// over, and db then refuses all calls. An error is fatal, unless the term has ended already.
	Begin func(db store.Store) (end func() error, err error)
	// Failed is called once if the member cannot go on and its process should end. It must not
	// block.
	Failed func(error)

	// Keys are the store keys, which the members exchange; nil for none.
	Keys *storekey.Ring

	// FS holds the log, disk.OS() by default.
	FS disk.FS
	// TimeScale stretches the default times. 0 stands for 1.
	TimeScale int
	// LogLimit is the size in bytes beyond which the log is cut. Default 64 MiB.
	LogLimit int64
	// Metrics gets the counters of log and links; nil for none.
	Metrics prometheus.Registerer
	// Logger is slog.Default() by default.
	Logger *slog.Logger
}

func (o Options) withDefaults() (Options, error) {
	o.LogLimit = cmp.Or(o.LogLimit, 64<<20)
	o.FS = cmp.Or(o.FS, disk.OS())
	o.Logger = cmp.Or(o.Logger, slog.Default())
	if o.Failed == nil {
		o.Failed = func(error) {}
	}
	if o.Links == nil || o.Begin == nil {
		return o, fmt.Errorf("%w: a member needs Links and Begin", backend.ErrInvalid)
	}
	if _, _, err := net.SplitHostPort(o.Address); err != nil {
		return o, fmt.Errorf("%w: address %q of an MDS: use HOST:PORT", backend.ErrInvalid, o.Address)
	}
	return o, nil
}

// The log is small: entries are metadata, and the file has all that is older.
func (m *Member) logOptions() raftlog.Options {
	return raftlog.Options{
		SegmentBytes: planted.SimulatedSize(8<<20, 64<<10), CacheBytes: 4 << 20, QueueBytes: 16 << 20, Reserve: 1,
		Failed: func(err error) { m.fail(fmt.Errorf("the raft log cannot be written: %w", err)) },
		Logger: m.log,
		NoAIO:  true, // an MDS writes little, and a fast failover matters more
	}
}

func (m *Member) netOptions() raftnet.Options {
	o := m.opts
	return raftnet.Options{
		Self: m.self.ID, Cluster: "mds " + m.self.Cluster, Listener: o.Links, Dial: o.Dial, TimeScale: o.TimeScale,
		Ping: m.times.Ping, Lease: m.times.Lease, Promise: m.times.Promise, Suspect: m.times.Suspect, Logger: memberLogger(m.log),
	}
}
