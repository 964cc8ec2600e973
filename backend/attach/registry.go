package attach

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// Registry is a backend.Meta that knows the attachments of all gateways. It refuses to remove, rename or roll back a
// volume while one of them guards it. An MDS of release 4 returns backend.ErrNotSupported.
type Registry interface {
	// ReportAttachments replaces each gateway's earlier report on the same volume. A report expires like a lease.
	ReportAttachments(ctx context.Context, reports []Report) error
	// ListAttachments returns the reports about a volume, or for 0 about all volumes.
	ListAttachments(ctx context.Context, volume backend.VolumeID) ([]Report, error)
}

// These limits bound one call of Registry.ReportAttachments.
const (
	MaxReports     = 512
	MaxClients     = 32
	MaxClientBytes = 128
)

// Report lists the attachments of one volume at one gateway. A report without clients withdraws the earlier ones.
type Report struct {
	Volume backend.VolumeID
	// Name is that of the volume. It is filled in for users, and not sent.
	Name    string
	Gateway string
	// Process is a random number that identifies the gateway's process. Sequence orders that process's reports, which
	// may arrive out of order.
	Process, Sequence uint64
	// Size is the smallest size of the volume that one of the attachments knows, or 0 if none needs the size. A resize
	// waits until every report has the new size.
	Size    int64
	Clients []Client
}

// Client describes one attachment.
type Client struct {
	Kind  Kind
	Name  string
	State State
	// Guards says that the volume must not be removed, renamed or rolled back under this client, whichever gateway has
	// the lease.
	Guards bool
}

func (c Client) String() string {
	return fmt.Sprintf("%s (%s)", strings.TrimSpace(string(c.Kind)+" "+c.Name), c.State)
}

// Works says that the client can still use the volume.
func (c Client) Works() bool { return !c.State.Final() }

// Unleased says that a client needs the volume although its gateway does not own it.
func (r Report) Unleased() bool {
	return slices.ContainsFunc(r.Clients, func(c Client) bool { return c.Guards && c.State != Holding })
}

// Names describes the first few clients that match which, with their gateways, for an error message. It returns "" if
// none matches.
func Names(reports []Report, which func(Client) bool) string {
	const most = 3
	var names []string
	for _, r := range reports {
		for _, c := range r.Clients {
			if which(c) {
				names = append(names, fmt.Sprintf("%v at %q", c, r.Gateway))
			}
		}
	}
	if len(names) > most {
		names = append(names[:most], fmt.Sprintf("%d more", len(names)-most))
	}
	return strings.Join(names, ", ")
}

// CheckUnguarded returns backend.ErrBusy, with their names, if clients of the reports guard their volume.
func CheckUnguarded(reports ...Report) error {
	if names := Names(reports, func(c Client) bool { return c.Guards }); names != "" {
		return fmt.Errorf("%w: it is attached to %s: stop or unmap that first; `volume disconnect` at its gateway cuts NBD and vhost-user clients off", backend.ErrBusy, names)
	}
	return nil
}

// Foreign is the Registry of a CurveBS cluster, kept by an MDS group of our own. CurveBS's own list of clients would
// not do: it cannot tell a reader from a writer, so an entry there would keep writers out.
//
// The group knows nothing of the volumes, so it refuses nothing. A gateway must list the reports before it removes a
// volume, and misses a client that attaches between the two calls.
type Foreign struct {
	Home Registry
	// Prefix is put before the names of gateways, to keep the reports of several CurveBS clusters apart.
	Prefix string
}

const (
	// foreignMark is set in the ids of CurveBS volumes in reports. No id of the group's own volumes or snapshots has
	// this bit.
	foreignMark = backend.VolumeID(1) << 63
	// homeTimeout is shorter than a command's deadline, so that the command can name the MDS group as the cause.
	homeTimeout = 5 * time.Second
)

// ReportAttachments implements Registry.
func (f Foreign) ReportAttachments(ctx context.Context, reports []Report) error {
	reports = slices.Clone(reports)
	for i := range reports {
		reports[i].Volume |= foreignMark
		reports[i].Gateway = f.Prefix + reports[i].Gateway
	}
	return f.Home.ReportAttachments(ctx, reports)
}

// ListAttachments implements Registry.
func (f Foreign) ListAttachments(ctx context.Context, volume backend.VolumeID) (ours []Report, _ error) {
	if volume != 0 {
		volume |= foreignMark
	}
	asking, cancel := context.WithTimeout(ctx, homeTimeout)
	defer cancel()
	all, err := f.Home.ListAttachments(asking, volume)
	if Unanswered(err) && ctx.Err() == nil {
		return nil, fmt.Errorf("%w: the MDS group of --mds does not say which clients other gateways have: start it (%v)", backend.ErrUnreachable, err)
	}
	for _, r := range all {
		if gateway, is := strings.CutPrefix(r.Gateway, f.Prefix); is && r.Volume&foreignMark != 0 {
			r.Volume, r.Gateway = r.Volume&^foreignMark, gateway
			ours = append(ours, r)
		}
	}
	return ours, err
}
