package curvebs

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvesnap"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// Root is the user who may use every volume, and the only user with a password.
const Root = curvepb.Root

// MDSFailover is longer than a standby MDS needs until it serves. Until then it refuses connections.
const MDSFailover = 8 * time.Second

// Options of Connect.
type Options struct {
	// MDS has the address of each MDS, as HOST:PORT. Required.
	MDS []string
	// User owns the volumes. Required. Password is required for Root, and refused for others.
	User, Password string
	// Owner is the name under which this client opens volumes. With it, the client recognises the volumes
	// that it had open before a restart.
	Owner string
	// Records stores what CurveBS cannot: the records of front ends, and the notes of volumes. With nil, no records can
	// be stored.
	Records backend.RecordStore
	// Unfenced writes without epochs, as the releases of CurveBS that have none require. Then nothing keeps a
	// former owner of a volume from writing.
	Unfenced bool
	// Shared opens volumes together with other such clients and with Curve's own. Nothing orders or fences their writes.
	Shared bool
	// ForceTakeOver lets backend.OpenTakeOver go on even if the former owner cannot be fenced.
	ForceTakeOver bool
	// TakenOver, if set, is called for each volume that an open has taken from other clients. It must not block.
	TakenOver func(volume, from, to string)
	// Limits applies the limits that the cluster has for each volume. Curve's client ignores them by default.
	Limits bool
	// SnapshotServers has the address of each of Curve's snapshotclone servers, or of their proxy, as HOST:PORT.
	// Without any, the client makes no snapshots and clones.
	SnapshotServers []string
	// Poolset is where new volumes go; "" lets the MDS choose.
	Poolset string
	// Dial connects to a server; nil for TCP.
	Dial func(ctx context.Context, address string) (net.Conn, error)
	Log  *slog.Logger
}

// Cluster is a client of a CurveBS cluster. All methods may be called concurrently.
type Cluster struct {
	opts     Options
	release  curvepb.Release
	log      *slog.Logger
	life     *lifetime
	mds      *mdsClient
	topology *topology
	files    *fileTable
	meta     *meta
	chunks   *chunks
	notes    *recordCopy[notes]
	mirrors  *recordCopy[pairing.Record]
	// rereading is when the goroutine of reread started, or nil while it does not run.
	rereading atomic.Pointer[time.Time]
	// maintaining is set while a round of maintainPins is in progress.
	maintaining atomic.Bool
	// raised is the function of meta.OnRaise, or nil.
	raised atomic.Pointer[func(id backend.VolumeID, opened, now backend.Epoch)]
}

// Connect returns a client once an MDS has accepted the user. Its errors include ErrInvalid, ErrUnreachable and
// ErrDenied.
func Connect(ctx context.Context, o Options) (*Cluster, error) {
	if err := o.check(); err != nil {
		return nil, err
	}
	if o.Dial == nil {
		o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp4", address) // CurveBS has no IPv6
		}
	}
	if o.Records == nil {
		o.Records = noRecords{}
	}
	c := &Cluster{opts: o, log: cmp.Or(o.Log, slog.New(slog.DiscardHandler)), life: newLifetime(), files: newFileTable()}
	c.notes = newRecordCopy(o.Records, notesPrefix, decodeNotes)
	c.mirrors = newRecordCopy(o.Records, pairing.Prefix, pairing.Decode)
	c.mds = newMDSClient(o, c.life, c.log)
	c.topology = newTopology(c.mds, o.Dial, c.life)
	c.meta = &meta{Cluster: c, RecordStore: o.Records}
	if len(o.SnapshotServers) > 0 {
		c.meta.snapshots = &snapshotServer{meta: c.meta, client: curvesnap.New(o.User, o.Dial)}
	}
	c.chunks = &chunks{Cluster: c, inFlight: make(map[*backend.Op]func()), filling: semaphore.NewWeighted(fillsAtOnce)}
	if err := c.examine(ctx); err != nil {
		c.life.end()
		return nil, err
	}
	return c, nil
}

// examine finds out what the cluster can do, and checks the options against that.
func (c *Cluster) examine(ctx context.Context) (err error) {
	if err := c.mds.checkUser(ctx); err != nil {
		return err
	}
	if c.release, err = c.mds.findRelease(ctx); err != nil {
		return err
	}
	if err := c.require(curvepb.VolumeLimits); err != nil && c.opts.Limits {
		c.log.Warn("--curve-limits has no effect", "error", err)
	}
	return c.checkPoolset(ctx)
}

func (o Options) check() error {
	switch {
	case len(o.MDS) == 0:
		return fmt.Errorf("%w: no MDS of the CurveBS cluster is named: give HOST:PORT of each", backend.ErrInvalid)
	case o.User == "":
		return fmt.Errorf("%w: no user of the CurveBS cluster is named: give the owner of the volumes", backend.ErrInvalid)
	case o.User == Root && o.Password == "":
		return fmt.Errorf("%w: the CurveBS user %s needs a password: it is mds.auth.rootPassword in the cluster's mds.conf", backend.ErrInvalid, Root)
	case o.User != Root && o.Password != "":
		return fmt.Errorf("%w: in CurveBS only %s has a password: leave it out for %q", backend.ErrInvalid, Root, o.User)
	}
	return cmp.Or(checkAddresses(o.MDS, "MDS", 6666), checkAddresses(o.SnapshotServers, "snapshot server", 5555))
}

func checkAddresses(addresses []string, server string, usualPort int) error {
	for _, address := range addresses {
		if host, port, err := net.SplitHostPort(address); err != nil || host == "" || port == "" || strings.Contains(address, "/") {
			return fmt.Errorf("%w: address %.80q of a CurveBS %s: write HOST:PORT, such as 10.0.0.1:%d", backend.ErrInvalid, address, server, usualPort)
		}
	}
	return nil
}

// Meta returns the cluster's metadata. Closing it closes the client.
func (c *Cluster) Meta() backend.Meta { return c.meta }

// Chunks returns the cluster's chunks, a backend.Replicas. Closing it closes the client.
func (c *Cluster) Chunks() backend.Chunks { return c.chunks }

// Close fails the operations in flight and ends all connections. It does not close Options.Records, and it
// may be repeated. A volume that is still open stays in the cluster's list of clients for 50 seconds.
func (c *Cluster) Close() error {
	c.finishFences()
	c.life.end()
	return nil
}

// lifetime tracks the goroutines of a client, so that Close can cancel them and wait for them.
type lifetime struct {
	ctx     context.Context
	cancel  context.CancelCauseFunc
	running waits.Group
}

func newLifetime() *lifetime {
	l := new(lifetime)
	l.ctx, l.cancel = context.WithCancelCause(context.Background())
	return l
}

// start runs f on a new goroutine. It returns false if the client is closed.
func (l *lifetime) start(f func()) bool { return l.running.Start(l.ctx, f) }

func (l *lifetime) end() {
	l.running.End(func() { l.cancel(backend.ErrClosed) })
	l.running.Wait()
}
