package nbd

import (
	"context"
	"encoding/binary"
	"errors"
	"math/bits"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/volume"
)

const (
	allocationContext = "base:allocation"
	// dirtyContexts is followed by the name of an earlier snapshot (qemu's docs/interop/nbd.rst).
	dirtyContexts = "qemu:dirty-bitmap:"
	// stateDirty is their only state bit.
	stateDirty = uint32(1)
)

// metaContext is one kind of information that BLOCK_STATUS reports: allocation, or a dirty bitmap.
type metaContext struct {
	name string
	// since is the snapshot to which a selected dirty bitmap refers. It is nil for base:allocation.
	since *volume.Baseline
}

// contextSet has a bit for each context of a connection: there are maxQueries at most.
type contextSet uint64

func (s contextSet) count() int { return bits.OnesCount64(uint64(s)) }

func (m metaContext) extents(c *conn, cmd *command, limit int, dst []backend.Extent) ([]backend.Extent, error) {
	if m.since == nil {
		return c.handle.Extents(c.Context(), cmd.offset(), cmd.length(), limit, dst)
	}
	return c.handle.Changes(c.Context(), m.since, cmd.offset(), cmd.length(), limit, dst)
}

// state returns the flags of an extent. A client that writes relies on the zero flag, and skips zeroing such a range.
// So on a store with DirtyHoles, where a write nearby can change what a hole reads as, it does not get that flag.
func (m metaContext) state(c *conn, e backend.Extent) uint32 {
	switch {
	case m.since == nil && e.Hole && c.server.gateway.Traits().DirtyHoles && !c.readOnly && !c.handle.Info().ReadOnly:
		return stateHole
	case m.since == nil && e.Hole:
		return stateHole | stateZero
	case m.since != nil && !e.Hole:
		return stateDirty
	}
	return 0
}

// metaContext answers OPT_LIST_META_CONTEXT and OPT_SET_META_CONTEXT.
func (n *negotiation) metaContext(ctx context.Context, option uint32, data []byte) error {
	listing := option == optListMetaContext
	if !listing {
		n.selected = nil // also when this one fails
	}
	if !listing && !n.format.structured && !n.format.extended {
		return n.reply(option, repErrInvalid, "to select meta contexts, ask for structured replies or extended headers first")
	}
	req, err := decodeMetaRequest(data)
	if errors.Is(err, errTooManyQueries) {
		return n.reply(option, repErrTooBig, "%v", err)
	}
	if err != nil {
		return n.reply(option, repErrInvalid, "%v", err)
	}
	info, err := n.describe(ctx, req.Name)
	if err != nil {
		return n.refuse(option, req.Name, err)
	}
	found, err := n.findContexts(ctx, info.Name, req.Queries, listing)
	if err != nil {
		return n.refuse(option, req.Name, err)
	}
	for i, m := range found {
		id := uint32(0)
		if !listing {
			id, n.selected, n.metaExport = uint32(i+1), found, info.Name
		}
		if err := n.replyData(option, repMetaContext, append(binary.BigEndian.AppendUint32(nil, id), m.name...)); err != nil {
			return err
		}
	}
	return n.reply(option, repAck, "")
}

// findContexts returns the contexts that the queries match by name or, when listing, by namespace.
func (n *negotiation) findContexts(ctx context.Context, export string, queries []string, listing bool) (found []metaContext, err error) {
	everything := listing && len(queries) == 0
	picked := func(name string) bool {
		return everything || slices.ContainsFunc(queries, func(q string) bool {
			return q == name || listing && strings.HasSuffix(q, ":") && strings.HasPrefix(name, q)
		})
	}
	if picked(allocationContext) {
		found = append(found, metaContext{name: allocationContext})
	}
	// Snapshots are looked up only if a query needs them, so that other clients can connect to an open export while the
	// MDS is away.
	if !everything && !slices.ContainsFunc(queries, func(q string) bool { return strings.HasPrefix(q, "qemu:") }) {
		return found, nil
	}
	ctx, cancel := context.WithTimeout(ctx, describePatience)
	defer cancel()
	snapshots, err := n.server.gateway.EarlierSnapshots(ctx, export)
	if err != nil && !everything {
		return nil, err
	}
	for _, snapshot := range snapshots {
		_, name, _ := backend.SplitSnapshot(snapshot)
		m := metaContext{name: dirtyContexts + name}
		if !picked(m.name) {
			continue
		}
		if !listing {
			if m.since, err = n.server.gateway.Baseline(ctx, snapshot); err != nil {
				return nil, err
			}
		}
		found = append(found, m)
	}
	return found, nil
}
