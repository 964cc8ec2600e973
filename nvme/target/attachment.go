package target

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/iscsi/registry"
)

// attachment is a namespace as one controller sees it.
type attachment struct {
	unit       registry.Unit
	controller *controller
	namespace  *namespace
	blockSize  int64
	lane       *multipath.Lane
	starved    starved
	// unsized says that the host has asked for the size, and this gateway could not find it out.
	unsized atomic.Bool
}

// id is the namespace id, and also that of its ANA group.
func (a *attachment) id() uint32 { return uint32(a.unit.Number) }

func (a *attachment) blocks() uint64 { return uint64(a.namespace.size.Load() / a.blockSize) }

// refreshSize updates the size of the namespace, and returns false if this gateway cannot find it out. The host then
// gets an event at the next change of the path's state, so that it asks again.
func (a *attachment) refreshSize() bool {
	a.unsized.Store(true)
	size, err := a.namespace.Size(a.controller.admin.Context())
	if err == nil {
		a.unsized.Store(false)
		a.namespace.Resized(size)
	}
	return err == nil
}

func (a *attachment) release() {
	a.lane.Close()
	a.namespace.watchers.Delete(a)
	a.controller.server.namespaces.Release(a.unit.ID)
}

// attachments are those of one controller. Any goroutine may read them, and one at a time changes them.
type attachments struct {
	controller *controller
	list       atomic.Pointer[[]*attachment] // by id
}

func (as *attachments) all() []*attachment {
	if p := as.list.Load(); p != nil {
		return *p
	}
	return nil
}

func (as *attachments) find(id uint32) *attachment {
	all := as.all()
	if i, found := slices.BinarySearchFunc(all, id, func(a *attachment, id uint32) int { return cmp.Compare(a.id(), id) }); found {
		return all[i]
	}
	return nil
}

// wanted returns the units that the registry lets the host see, or why it may not be connected.
func (as *attachments) wanted() ([]registry.Unit, error) {
	c := as.controller
	t, err := c.server.subsystemFor(c.subsystem, c.host)
	if err != nil {
		return nil, err
	}
	units, _ := t.Sees(c.host)
	return units, nil
}

// update makes the attachments match the registry. A unit with a permanent fault is logged and left out. A transient
// fault is returned as an error, because a host that reconnects and misses a namespace removes its disk.
func (as *attachments) update(ctx context.Context) error {
	c := as.controller
	units, err := as.wanted()
	if err != nil {
		return err
	}
	for _, a := range as.all() {
		if !slices.Contains(units, a.unit) {
			as.list.Store(new(slices.DeleteFunc(slices.Clone(as.all()), func(other *attachment) bool { return other == a })))
			c.events.raiseChanged(a.id())
			a.release()
		}
	}
	return as.add(ctx, slices.DeleteFunc(slices.Clone(units), func(u registry.Unit) bool { return as.find(uint32(u.Number)) != nil }))
}

// add attaches units. Their volumes open in the background.
func (as *attachments) add(ctx context.Context, units []registry.Unit) (trouble error) {
	c := as.controller
	added, errs := multipath.AcquireAll(units, func(u registry.Unit) (*attachment, error) { return as.attach(ctx, u) })
	var lanes []*multipath.Lane
	for _, a := range added {
		if a != nil {
			lanes = append(lanes, a.lane)
		}
	}
	broken := multipath.Welcome(ctx, lanes)
	for i, a := range added {
		if a != nil && broken[a.lane] != nil {
			added[i], errs[i] = nil, broken[a.lane]
			a.release()
		}
		if err := errs[i]; multipath.IsLasting(err) {
			c.server.opts.Logger.Error("a namespace cannot be served", "subsystem", c.subsystem, "namespace", units[i].Number, "error", err)
		} else if err != nil && trouble == nil {
			trouble = fmt.Errorf("namespace %d: %w", units[i].Number, err)
		}
	}
	added = slices.DeleteFunc(added, func(a *attachment) bool { return a == nil })
	next := slices.Concat(as.all(), added)
	slices.SortFunc(next, func(a, b *attachment) int { return cmp.Compare(a.id(), b.id()) })
	as.list.Store(&next)
	for _, a := range added {
		a.namespace.watchers.Store(a, nil)
		c.events.raise(accessChanged)
		c.events.raiseChanged(a.id())
	}
	return trouble
}

func (as *attachments) attach(ctx context.Context, u registry.Unit) (*attachment, error) {
	c := as.controller
	if err := c.server.registry.CheckProtocol(c.subsystem, u.ID); err != nil {
		return nil, err
	}
	n, err := c.server.acquireNamespace(ctx, u)
	if err != nil {
		return nil, err
	}
	return &attachment{unit: u, controller: c, namespace: n, blockSize: cmp.Or(u.LogicalBlock, n.blockSize), lane: n.Attach(&c.session, u.In(c.subsystem), nil)}, nil
}

func (as *attachments) close() {
	for _, a := range as.all() {
		a.release()
	}
}
