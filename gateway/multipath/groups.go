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

// Hosts identify a path by its portal group, and persistent reservations refer to the group, so a gateway must keep its
// group across restarts. One record for each protocol lists the groups that were assigned.

// maxAssignments bounds the entries of that record. When it is full, the gateway whose last start is longest ago loses
// its entry.
const maxAssignments = 256

// assignment is the portal group of a gateway.
type assignment struct {
	Group   uint16 `json:"group"`
	Gateway string `json:"gateway"`
	// Addresses are the gateway's portals. A gateway with another name and the same addresses inherits the group.
	Addresses []string `json:"addresses"`
}

// AssignGroup assigns a portal group from 1 to highest to a gateway with the given listeners, and records it. If want is
// not 0, that group is assigned.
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

// decodeAssignments returns the assignments in the order of their gateways' last starts, oldest first. A damaged record
// counts as empty, which is safe because the portal records still show which groups are in use.
func decodeAssignments(b []byte) (all []assignment) {
	if json.Unmarshal(b, &all) != nil || len(all) > maxAssignments {
		return nil
	}
	return all
}

// chooseGroup returns a group that no other running gateway has, or 0. It prefers the gateway's previous group, then the
// group that its addresses had, then an unused one, and last the one with the oldest assignment.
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
		// Equal loopback addresses may belong to different machines, so they do not identify a gateway. The record of a
		// gateway older than version 0.5.0 has no name, so only its addresses can identify it.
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
