package target

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	"github.com/opencurve/curve-nbd/volume"
)

// attachment is a namespace as one controller sees it.
type attachment struct {
	unit       registry.Unit
	controller *controller
	namespace  *namespace
	blockSize  int64
	// limits are the controller's own, so that a host which gives no memory back takes none from the others.
	limits  *volume.Limits
	starved starved
}

// id is the namespace id, and also that of its ANA group.
func (a *attachment) id() uint32 { return uint32(a.unit.Number) }

func (a *attachment) blocks() uint64 { return uint64(a.namespace.size.Load() / a.blockSize) }

// bytes converts a range of blocks. It returns false if that ends beyond the namespace.
func (a *attachment) bytes(first, count uint64) (off, length int64, ok bool) {
	if first+count > a.blocks() {
		a.namespace.catchUp()
	}
	blocks := a.blocks()
	return int64(first) * a.blockSize, int64(count) * a.blockSize, first <= blocks && count <= blocks-first
}

func (a *attachment) release() {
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

// update follows the registry. A unit that fails for a lasting reason is logged and left out. Trouble that may pass
// is an error, because a host that reconnects and misses a namespace removes its disk.
func (as *attachments) update(ctx context.Context) (trouble error) {
	c := as.controller
	units, err := as.wanted()
	if err != nil {
		return err
	}
	for _, a := range as.all() {
		if !slices.Contains(units, a.unit) {
			as.list.Store(new(slices.DeleteFunc(slices.Clone(as.all()), func(other *attachment) bool { return other == a })))
			c.events.raiseChanged(a.id())
			c.running.Go(a.release) // it may wait for commands
		}
	}
	for _, u := range units {
		if as.find(uint32(u.Number)) != nil {
			continue
		}
		if err := as.attach(ctx, u); multipath.IsLasting(err) {
			c.server.opts.Logger.Error("a namespace cannot be served", "subsystem", c.subsystem, "namespace", u.Number, "error", err)
		} else if err != nil {
			trouble = errors.Join(trouble, fmt.Errorf("namespace %d: %w", u.Number, err))
		}
	}
	return trouble
}

func (as *attachments) attach(ctx context.Context, u registry.Unit) error {
	c := as.controller
	if err := c.server.registry.CheckProtocol(c.subsystem, u.ID); err != nil {
		return err
	}
	n, err := c.server.namespaces.Acquire(ctx, u.ID, func() *namespace { return c.server.newNamespace(u) })
	if err != nil {
		return err
	}
	a := &attachment{unit: u, controller: c, namespace: n, blockSize: cmp.Or(u.LogicalBlock, n.blockSize), limits: gateway.ClientLimits()}
	n.watchers.Store(a, nil)
	next := append(slices.Clone(as.all()), a)
	slices.SortFunc(next, func(a, b *attachment) int { return cmp.Compare(a.id(), b.id()) })
	as.list.Store(&next)
	c.events.raise(accessChanged)
	c.events.raiseChanged(a.id())
	return nil
}

func (as *attachments) close() {
	for _, a := range as.all() {
		a.release()
	}
}
