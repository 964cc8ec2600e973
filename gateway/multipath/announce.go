package multipath

import (
	"context"
	"encoding/json"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// Announce renews this gateway's portal record until ctx ends, and then removes it. While it runs, it also polls the
// records of the other gateways.
func (s *Portals) Announce(ctx context.Context) {
	if s.records == nil {
		return
	}
	key := s.prefix + strconv.Itoa(int(s.group))
	var following sync.WaitGroup
	defer following.Wait()
	following.Go(func() { s.follow(ctx) })
	trouble := false
	var version uint64
	for {
		var err error
		version, err = s.announcePortal(ctx, key, version)
		if err != nil && !trouble && ctx.Err() == nil {
			s.log.Warn("other gateways do not learn of this one's portals yet", "error", err)
		}
		trouble = err != nil
		if version != 0 {
			s.announced()
		}
		pause := announceEvery
		if trouble {
			pause = refreshEvery
		}
		if !waits.Nap(ctx, pause, s.listening) { // a new listener is announced at once
			s.withdraw(ctx, key)
			return
		}
	}
}

// announcePortal overwrites this gateway's record and returns the new version. last is the version that the previous
// call returned, or 0. A newer version with other addresses shows that a second gateway uses the same portal group.
func (s *Portals) announcePortal(ctx context.Context, key string, last uint64) (uint64, error) {
	addresses := s.addresses()
	if len(addresses) == 0 {
		return 0, nil
	}
	return records.Update(ctx, s.records, key, func(stored backend.Record) ([]byte, error) {
		if other, err := decodePortals(stored.Data); err == nil && last != 0 && stored.Version > last && !slices.Equal(other.Addresses, addresses) {
			s.log.Warn("another gateway has the same portal group, so discovery misses paths: give each its own", "group", s.group, "other", other.Addresses)
			s.rivals.Fail(problem.PortalGroupShared, s.group, other.Addresses)
		}
		own := s.gateway
		own.Group, own.Addresses, own.Updated = s.group, addresses, time.Now().UTC()
		data, err := json.Marshal(own)
		s.written = slices.DeleteFunc(s.written, func(value string) bool { return value != string(stored.Data) })
		s.written = append(s.written, string(data))
		return data, err
	})
}

// withdraw deletes the record, unless a successor in the same portal group has overwritten it. It works after ctx
// has ended. If it fails, the record expires after portalLife.
func (s *Portals) withdraw(ctx context.Context, key string) {
	if len(s.written) == 0 {
		return
	}
	ctx, cancel := timing.Within(context.WithoutCancel(ctx), s.records, portalTimeout)
	defer cancel()
	_, _ = records.Update(ctx, s.records, key, func(stored backend.Record) ([]byte, error) {
		if !slices.Contains(s.written, string(stored.Data)) {
			return nil, backend.ErrNotFound
		}
		return nil, nil
	})
}

// Troubles reports a problem if another gateway uses the same portal group. flag is the command-line flag that sets the
// group.
func (s *Portals) Troubles(flag string) []backend.Trouble {
	rival, present := s.rivals.Get(s.group)
	if !present {
		return nil
	}
	p := problem.New(problem.PortalGroupShared, problem.Subject{}, "the gateway at %.200s has portal group %d too", strings.Join(rival.Cause, ", "), s.group)
	p = p.Explained("discovery lists only one of the two, so hosts may have no path to fail over to", "restart one of them without "+flag+", or with another group")
	return []backend.Trouble{backend.TroubleOf(p, rival.Since)}
}

// Announced returns the portals of all gateways for a protocol, and the subset that refuses writes. The portals of a
// gateway that has crashed stay in the list for portalLife.
func Announced(ctx context.Context, shared Records, protocol string) (all, readOnly []string, _ error) {
	s := NewPortals(protocol, 0, shared, nil)
	err := s.refresh(ctx)
	for _, r := range s.others() {
		all = append(all, r.Addresses...)
		if r.ReadOnly {
			readOnly = append(readOnly, r.Addresses...)
		}
	}
	return all, readOnly, err
}

// PortalsOf returns the portals that a gateway with these listeners would announce.
func PortalsOf(listeners []net.Listener) []string {
	s := NewPortals("", 0, nil, nil)
	for _, l := range listeners {
		s.AddListener(l)
	}
	return s.addresses()
}
