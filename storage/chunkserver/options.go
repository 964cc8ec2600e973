package chunkserver

import (
	"crypto/ed25519"
	"fmt"
	"log/slog"
	"net"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/machine"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/mds/keeper"
	"github.com/opencurve/curve-nbd/storage/raft/raftlog"
	"github.com/opencurve/curve-nbd/storage/raft/raftnet"
)

const (
	// maxServerOps and maxServerBytes bound the operations under way in the whole server, and their payload.
	maxServerOps   = 4096
	maxServerBytes = 64 << 20
	// maxServerStreams bounds the streams of all clients.
	maxServerStreams = 256
)

// Options of a Server. Zero values stand for the defaults.
type Options struct {
	// Topology is the MDS.
	Topology backend.Topology
	// Metadata is the MDS as the source of the copy of its metadata that the server keeps. If it is nil, as for file
	// systems in memory, no copy is kept.
	Metadata keeper.MDS
	// Cluster is the name of the cluster, or "". It is written into a new data directory. An
	// existing data directory, and every client that gives a name, must have the same.
	Cluster string
	// Zone is the failure domain.
	Zone string
	// Machine names the failure domain below the zone. By default it is this host.
	Machine string
	// Pool is the pool that a new data directory joins. An existing one stays in its pool, which must be this one unless
	// it is "".
	Pool string
	// Medium is the kind of the disk.
	Medium backend.Medium

	// Listen and PeerListen are the addresses, HOST:PORT, of the chunk service and of the raft
	// links. Port 0 chooses a free port. Listener and PeerListener, if set, are used instead; the
	// Server closes them.
	Listen, PeerListen     string
	Listener, PeerListener net.Listener
	// Local is where gateways on this machine reach the server, or nil for nowhere.
	Local pb.LocalNet
	// Advertise and AdvertisePeer are the addresses under which others reach them. By default they
	// are those of the listeners, which then must not listen at all addresses.
	Advertise, AdvertisePeer string

	// Log, Net and Chunks configure the parts. The Server overwrites the fields that it sets
	// itself.
	Log    raftlog.Options
	Net    raftnet.Options
	Chunks chunkstore.Options

	// ReportEvery is the time between two reports to the MDS. Default 1 s.
	ReportEvery time.Duration
	// SnapshotEvery is the time between two raft snapshots of a copyset that changes. Default 5
	// min. LogLimit is the size of the log, in bytes, above which the copysets that need its oldest
	// part take a raft snapshot. Default 512 MiB.
	SnapshotEvery time.Duration
	LogLimit      int64

	// ScrubEvery is how often all that is stored is read and verified. Default 7 days, negative for never.
	ScrubEvery time.Duration

	// Reserve is the free space, in bytes, below which the server refuses changes. Default 3 % of
	// the disk, at least 1 GiB.
	Reserve int64
	// Space returns the disk's free and total bytes; statfs by default.
	Space func() (free, total int64, err error)
	// StallLimit is how long a write to the log or to the disk may take before the server transfers
	// its leaderships. HealthyFor is how long the disk must have been healthy before it leads
	// again. Defaults 1 s and 10 s. The time scale of the cluster stretches StallLimit.
	StallLimit, HealthyFor time.Duration

	// AcceptOlder uses a data directory that was restored from a backup as it is, though its replicas
	// have forgotten what they acknowledged since. It is for the case that all others are lost.
	AcceptOlder bool

	// Verify checks the grants of gateways. If it is nil, they need none.
	Verify pb.VerifyFunc
	// Prove is called by Open with the key of the data directory, which the server's connections then use to prove its
	// identity. It is nil without TLS.
	Prove func(ed25519.PrivateKey)

	// NoLock does not lock the directory. Tests use it for file systems in memory.
	NoLock bool
	// Unfenced is copyset.Options.Unfenced.
	Unfenced bool
	// Fatal is called once if the server cannot go on and the process should end. It must not call
	// Close, which waits for it.
	Fatal func(error)
	// Diagnostics, if set, is served beside the chunk service.
	Diagnostics pb.DiagnosticsServer
	// Metrics registers the metrics of the server and of its parts. Nil for none.
	Metrics prometheus.Registerer
	// Logger is slog.Default() by default.
	Logger *slog.Logger
}

func (o Options) withDefaults() (Options, error) {
	if o.Topology == nil {
		return o, fmt.Errorf("%w: a chunkserver needs a Topology", backend.ErrInvalid)
	}
	if o.Machine == "" {
		o.Machine = machine.Local()
	}
	if err := machine.Check(o.Machine); err != nil {
		return o, err
	}
	duration := func(v *time.Duration, to time.Duration) {
		if *v <= 0 {
			*v = to
		}
	}
	if o.LogLimit <= 0 {
		o.LogLimit = 512 << 20
	}
	duration(&o.ReportEvery, time.Second)
	duration(&o.SnapshotEvery, 5*time.Minute)
	if o.ScrubEvery == 0 {
		o.ScrubEvery = 7 * 24 * time.Hour
	}
	duration(&o.StallLimit, timing.Scale(1).Stall())
	duration(&o.HealthyFor, 10*time.Second)
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	if o.Fatal == nil {
		o.Fatal = func(error) {}
	}
	return o, nil
}

// listen returns the given listener, or opens one at address.
func listen(given net.Listener, address string) (net.Listener, error) {
	if given != nil {
		return given, nil
	}
	if address == "" {
		return nil, fmt.Errorf("%w: a chunkserver needs a listener, or an address to listen at (HOST:PORT)", backend.ErrInvalid)
	}
	lis, err := net.Listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("%w: listen at %s: %w", backend.ErrInvalid, address, err)
	}
	return lis, nil
}

// advertised returns the address under which others reach lis.
func advertised(given string, lis net.Listener) (string, error) {
	if given != "" {
		if _, _, err := net.SplitHostPort(given); err != nil {
			return "", fmt.Errorf("%w: advertised address %q: use HOST:PORT", backend.ErrInvalid, given)
		}
		return given, nil
	}
	if a, ok := lis.Addr().(*net.TCPAddr); ok && a.IP.IsUnspecified() {
		return "", fmt.Errorf("%w: listening at %v, which is every address of this machine: set the one that others use", backend.ErrInvalid, a)
	}
	return lis.Addr().String(), nil
}
