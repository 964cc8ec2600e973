package multipath

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
)

// Hosts know a path by its portal group, and persistent reservations name it, so a gateway must keep its group. One
// record for each protocol has the groups that were given out.

// maxAssignments bounds that record. Beyond it, the gateway that has not started for longest loses its group.
const maxAssignments = 256

// assignment is the portal group of a gateway.
type assignment struct {
	Group   uint16 `json:"group"`
	Gateway string `json:"gateway"`
	// Addresses are its portals. A gateway that replaces it there under another name inherits the group.
	Addresses []string `json:"addresses"`
}

// AssignGroup returns the portal group of a gateway with some listeners, from 1 to highest. If want is not 0, it records that one.
func AssignGroup(ctx context.Context, store Records, protocol, gateway string, listeners []net.Listener, want, highest uint16) (uint16, error) {
	portals := NewPortals(protocol, 0, store, slog.New(slog.DiscardHandler))
	for _, l := range listeners {
		portals.AddListener(l)
	}
	if err := portals.refresh(ctx); err != nil {
		return 0, err
	}
	own := assignment{Gateway: gateway, Addresses: portals.addresses()}
	_, err := records.Update(ctx, store, protocol+"-groups", func(stored backend.Record) ([]byte, error) {
		all := decodeAssignments(stored.Data)
		own.Group = cmp.Or(want, chooseGroup(own, all, portals.others(), highest))
		if own.Group == 0 {
			return nil, fmt.Errorf("%w: all %d portal groups belong to gateways that run: stop one", backend.ErrBusy, highest)
		}
		all = slices.DeleteFunc(all, func(a assignment) bool { return a.Gateway == gateway || a.Group == own.Group })
		return json.Marshal(append(all[max(0, len(all)+1-maxAssignments):], own))
	})
	return own.Group, err
}

// decodeAssignments returns them in the order of their gateways' last starts. A damaged record has none, since the portals
// still show which groups are in use.
func decodeAssignments(b []byte) (all []assignment) {
	if json.Unmarshal(b, &all) != nil || len(all) > maxAssignments {
		return nil
	}
	return all
}

// chooseGroup prefers the gateway's own group, then that of its addresses, then a new one, and then the oldest.
func chooseGroup(own assignment, all []assignment, running []portalRecord, highest uint16) uint16 {
	var choices, inherited, fresh, oldest []uint16
	for _, a := range all {
		oldest = append(oldest, a.Group)
		if a.Gateway == own.Gateway {
			choices = append(choices, a.Group)
		} else if slices.Equal(a.Addresses, own.Addresses) {
			inherited = append(inherited, a.Group)
		}
	}
	taken := map[uint16]bool{0: true}
	for _, r := range running {
		// Two machines may both use a loopback address. A gateway before version 0.5.0 has announced no name.
		if r.Gateway == own.Gateway || slices.Equal(r.Addresses, own.Addresses) && (r.Gateway == "" || !r.isLocal()) {
			inherited = append(inherited, r.Group)
		} else {
			taken[r.Group] = true
		}
	}
	for group := range min(highest, 2*maxAssignments) {
		if !slices.Contains(oldest, group+1) {
			fresh = append(fresh, group+1)
		}
	}
	for _, group := range slices.Concat(choices, inherited, fresh, oldest) {
		if !taken[group] && group <= highest {
			return group
		}
	}
	return 0
}
