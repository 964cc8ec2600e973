package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
)

// goneTimeout is how long the requests of a client that has hung up may make no progress before they fail.
const goneTimeout = 3 * time.Second

// Link is the connection of a client.
type Link interface {
	Peer() Peer
	// HungUp reports whether the peer has closed the connection.
	HungUp() bool
	// Cut ends the connection.
	Cut(reason string)
}

// Peer describes the other end of a connection.
type Peer struct {
	// Address is HOST:PORT, or "pid:N" at a unix socket.
	Address string
	// PID and UID are those of a process at a unix socket, else 0 and -1.
	PID, UID int
	// Kernel says that the peer is a block device of this machine.
	Kernel bool
	// Vhost says that the peer is a virtual machine at a vhost-user socket.
	Vhost bool
}

// Client is a connection that has an export open.
type Client struct {
	Peer
	// ID is unique within this run of the gateway.
	ID    uint64
	Since time.Time
	// Active is when a request of the client last completed, to the second.
	Active time.Time
	// InFlight is the number of requests in flight.
	InFlight              int64
	Reads, Writes         uint64
	ReadBytes, WriteBytes uint64
}

func (c Client) String() string {
	if c.Kernel {
		return "a block device (see list-mapped)"
	}
	return fmt.Sprintf("%s (client %d)", c.Address, c.ID)
}

// client is a Client while it is connected.
type client struct {
	Client // with the counts up to the last gather
	handle *Handle
	link   Link
	// counts has the requests since the last gather.
	counts opCounters
	// wanted ends when nobody waits for the answers any more.
	wanted  context.Context
	abandon context.CancelFunc
	left    chan struct{} // closed when its handle is released
	// goneSince is when the client was found to have hung up, or when a request of it was last
	// completed after that. Guarded by clients.mu.
	goneSince time.Time
}

// cut ends the connection, and abandons its waiting requests.
func (c *client) cut(reason string) {
	c.link.Cut(reason)
	c.abandon()
}

// clients is the table of a gateway's connected clients.
type clients struct {
	mu   sync.Mutex // guards all below, and the Client of each
	last uint64
	all  map[uint64]*client
}

// Introduce registers the connection that the handle serves. Call it before the first request.
func (h *Handle) Introduce(link Link) {
	now := time.Now()
	c := &client{Client: Client{Peer: link.Peer(), Since: now, Active: now}, handle: h, link: link, left: make(chan struct{})}
	c.wanted, c.abandon = context.WithCancel(context.Background())
	h.client, h.counts = c, &c.counts
	all := &h.export.gateway.clients
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.all == nil {
		all.all = make(map[uint64]*client)
	}
	all.last++
	c.ID = all.last
	all.all[c.ID] = c
}

// remove forgets a client whose handle is released.
func (all *clients) remove(c *client) {
	all.mu.Lock()
	c.gather(time.Now())
	delete(all.all, c.ID)
	all.mu.Unlock()
	c.abandon()
	close(c.left)
}

// gather updates the counters of all clients and their exports.
func (all *clients) gather() {
	now := time.Now()
	all.mu.Lock()
	defer all.mu.Unlock()
	for _, c := range all.all {
		c.gather(now)
	}
}

func (c *client) gather(now time.Time) {
	var requests, bytes [opCount]uint64
	for op := range opCount {
		requests[op], bytes[op] = c.counts.requests[op].Swap(0), c.counts.bytes[op].Swap(0)
		if requests[op] == 0 {
			continue
		}
		c.Active = now
		total := c.handle.export.stats
		total.requests[op].Add(requests[op])
		total.bytes[op].Add(bytes[op])
	}
	c.Reads += requests[backend.OpRead]
	c.ReadBytes += bytes[backend.OpRead]
	c.Writes += requests[backend.OpWrite]
	c.WriteBytes += bytes[backend.OpWrite]
	c.InFlight, _ = c.handle.limits.InFlight()
}

// of lists the clients of an export in order of arrival.
func (all *clients) of(e *export) []*client {
	return all.which(func(c *client) bool { return c.handle.export == e })
}

// ofVolume lists the clients of a volume, through whichever export.
func (all *clients) ofVolume(name string) []*client {
	return all.which(func(c *client) bool { return c.handle.export.name == name })
}

func (all *clients) which(is func(*client) bool) []*client {
	all.mu.Lock()
	defer all.mu.Unlock()
	found := slices.DeleteFunc(slices.Collect(maps.Values(all.all)), func(c *client) bool { return !is(c) })
	slices.SortFunc(found, func(a, b *client) int { return cmp.Compare(a.ID, b.ID) })
	return found
}

// view returns copies of the clients' public fields, for status.
func (all *clients) view(found []*client) []Client {
	all.mu.Lock()
	defer all.mu.Unlock()
	var views []Client
	for _, c := range found {
		views = append(views, c.Client)
	}
	return views
}

// LookAfterClients cuts off clients that have hung up and whose requests make no progress. On a full disk such a
// request may wait for ever and keep the volume open, and an open volume cannot be removed to make space. A client that
// half-closes its socket and waits for replies may therefore get none. Front ends call this about once a second.
func (g *Gateway) LookAfterClients() {
	g.clients.gather()
	for _, c := range g.clients.present() {
		if c.link.HungUp() && g.clients.stuck(c, time.Now()) {
			c.cut("it is gone, and what it has asked for does not get on")
		}
	}
}

func (all *clients) present() []*client {
	all.mu.Lock()
	defer all.mu.Unlock()
	return slices.Collect(maps.Values(all.all))
}

// stuck notes that c has hung up, and says whether its requests have made no progress for too long.
func (all *clients) stuck(c *client, now time.Time) bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	if c.goneSince.IsZero() || c.Active.After(c.goneSince) {
		c.goneSince = now
	}
	return now.Sub(c.goneSince) >= goneTimeout
}

// Disconnect cuts off the clients of a volume: all of them if who is "", else the one with that address or id. Block
// devices are left alone. It returns the clients once they have released the volume. It fails with ErrNotFound, or with
// ErrUnreachable while no MDS answers; the clients are then cut off, but the volume stays open.
func (g *Gateway) Disconnect(ctx context.Context, volume, who string) ([]Client, error) {
	name := strings.TrimPrefix(volume, "/")
	cut := slices.DeleteFunc(g.clients.ofVolume(name), func(c *client) bool { return c.Kernel || !c.is(who) })
	for _, c := range cut {
		c.cut("disconnected by an operator")
	}
	err := backend.WhileMetaAnswers(ctx, g.CheckMeta, func(ctx context.Context) error {
		if len(cut) == 0 {
			_, err := g.Describe(ctx, volume)
			return err
		}
		return g.clients.awaitLeft(ctx, cut)
	})
	switch {
	case errors.Is(err, backend.ErrUnreachable) && len(cut) > 0:
		return nil, fmt.Errorf("the clients are cut off, but the gateway has the volume open until an MDS answers: %w", err)
	case err != nil:
		return nil, err
	case len(cut) == 0 && who != "":
		return nil, fmt.Errorf("%w: volume %q has no NBD client %q here: `status` lists them", backend.ErrNotFound, name, who)
	}
	g.clients.gather()
	return g.clients.view(cut), nil
}

// Free closes the open that a dead gateway has left on a CurveBS volume, because that open keeps Curve's own client
// out. It reports whether there was one.
func (g *Gateway) Free(ctx context.Context, volume string) (bool, error) {
	if g.traits.Unlocker == nil || g.traits.NoEpochs || g.opts.ReadOnly || g.isSnapshot(volume) {
		return false, nil
	}
	return g.traits.Unlocker.Unlock(ctx, volume)
}

// awaitLeft waits until clients that were cut off have released their volume.
func (all *clients) awaitLeft(ctx context.Context, cut []*client) error {
	for _, c := range cut {
		select {
		case <-c.left:
		case <-ctx.Done():
			view := all.view([]*client{c})[0]
			return fmt.Errorf("%w: %v is cut off, but %d of its requests are under way still: `status` shows what they wait for",
				backend.ErrBusy, view, view.InFlight)
		}
	}
	return nil
}

// is reports whether who is the address or the id of c. The empty string matches every client.
func (c *client) is(who string) bool {
	return who == "" || who == c.Address || who == strconv.FormatUint(c.ID, 10)
}

// openHere returns an ErrBusy that names the volume's clients at this gateway, or err if there are none.
func (g *Gateway) openHere(name string, err error) error {
	found := g.clients.view(slices.DeleteFunc(g.clients.ofVolume(name), func(c *client) bool { return c.handle.IsLost() }))
	if e := g.lookup(name); e != nil && len(found) == 0 { // units and programs have no connection to show
		if names := attach.Names(g.roll.reports([]backend.VolumeID{e.id}), attach.Client.Works); names != "" {
			return fmt.Errorf("%w: volume %q is open here for %s: stop that first", backend.ErrBusy, name, names)
		}
	}
	if len(found) == 0 {
		return err
	}
	const most = 3
	var names []string
	for _, c := range found[:min(len(found), most)] {
		names = append(names, c.String())
	}
	if more := len(found) - most; more > 0 {
		names = append(names, fmt.Sprintf("%d more", more))
	}
	return fmt.Errorf("%w: volume %q is open here for %s: `volume disconnect` cuts NBD and vhost-user clients off",
		backend.ErrBusy, name, strings.Join(names, ", "))
}
