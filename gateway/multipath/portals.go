package multipath

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/backend/problem"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/internal/onset"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// Each gateway stores its portals in a record of the metadata. Discovery at one gateway so
// lists the portals of all that serve the same targets.
const (
	// announceEvery is how often a gateway renews its record, portalLife how long others list its
	// portals without that. It is long, as clocks differ, and a portal that is gone costs an
	// initiator one login that fails.
	announceEvery = 30 * time.Second
	portalLife    = 10 * time.Minute
	// portalPatience bounds how long a discovery waits for the metadata.
	portalPatience = 2 * time.Second
	maxPortals     = 64
)

// portalRecord is a gateway's portals as they are stored.
type portalRecord struct {
	Group     uint16    `json:"group"`
	Addresses []string  `json:"addresses"`
	Updated   time.Time `json:"updated"`
}

// Portal is an address of a gateway. All portals of one gateway have the same Group.
type Portal struct {
	Host  string
	Port  int
	Group uint16
}

// Records is what Portals needs of backend.Meta.
type Records interface {
	Record(ctx context.Context, key string) (backend.Record, error)
	Records(ctx context.Context, prefix string) ([]backend.Record, error)
	PutRecord(ctx context.Context, key string, data []byte, version uint64) (uint64, error)
	DeleteRecord(ctx context.Context, key string, version uint64) error
}

// Portals knows where the gateways serve one protocol.
type Portals struct {
	prefix    string
	group     uint16
	records   Records
	log       *slog.Logger
	listening chan struct{} // there is one more portal
	// rivals has the addresses of another gateway with this portal group. Both write the same record, and so notice each other.
	rivals onset.Board[uint16, []string]
	// written has the values that this gateway has sent and that the record may still hold. A write that fails or
	// is cancelled may have been stored with an unknown version, so the gateway recognizes its record by the value.
	// Only the goroutine of Announce uses it.
	written []string

	mu  sync.Mutex // guards own
	own []*net.TCPAddr
}

// NewPortals returns those of a protocol, such as "iscsi". shared is nil for a gateway that is alone.
func NewPortals(protocol string, group uint16, shared Records, log *slog.Logger) *Portals {
	return &Portals{prefix: protocol + "-portal/", group: group, records: shared, log: log, listening: make(chan struct{}, 1)}
}

// Add notes the address of a listener.
func (s *Portals) Add(address net.Addr) {
	if a, ok := address.(*net.TCPAddr); ok {
		s.mu.Lock()
		s.own = append(s.own, a)
		s.mu.Unlock()
		await.Wake(s.listening)
	}
}

// List returns the address that an initiator has reached, the others of this gateway, and those of other gateways.
func (s *Portals) List(ctx context.Context, reached net.Addr) []Portal {
	own := Portal{Group: s.group, Host: fmt.Sprint(reached)}
	if a, ok := reached.(*net.TCPAddr); ok {
		own.Host, own.Port = a.IP.String(), a.Port
	}
	portals := append([]Portal{own}, s.otherPortals(own)...)
	if s.records == nil {
		return portals
	}
	ctx, cancel := timing.Within(ctx, s.records, portalPatience)
	defer cancel()
	stored, err := s.records.Records(ctx, s.prefix)
	if err != nil {
		s.log.Warn("the other portals are not known", "error", err)
	}
	now := time.Now()
	for _, r := range stored {
		if p, err := decodePortals(r.Data); err == nil && p.Group != own.Group && now.Sub(p.Updated) < portalLife {
			portals = append(portals, p.portals()...)
		}
	}
	return portals[:min(len(portals), maxPortals)]
}

// otherPortals are the portals of this gateway without the one that was reached. A listener on
// all addresses of the machine has no others: nobody has said which of them are for
// initiators. Those of the loopback are for initiators on this machine only.
func (s *Portals) otherPortals(reached Portal) (others []Portal) {
	local := net.ParseIP(reached.Host).IsLoopback()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range s.own {
		if a.IP.IsUnspecified() || a.IP.IsLoopback() && !local {
			continue
		}
		if p := (Portal{Host: a.IP.String(), Port: a.Port, Group: reached.Group}); p != reached {
			others = append(others, p)
		}
	}
	slices.SortFunc(others, func(a, b Portal) int { return cmp.Or(cmp.Compare(a.Host, b.Host), a.Port-b.Port) })
	return others
}

func decodePortals(b []byte) (portalRecord, error) {
	var p portalRecord
	if err := json.Unmarshal(b, &p); err != nil {
		return p, err
	}
	if p.Group == 0 || len(p.Addresses) > maxPortals {
		return p, fmt.Errorf("%w: group %d with %d addresses", backend.ErrInvalid, p.Group, len(p.Addresses))
	}
	return p, nil
}

// portals returns the portals of a record, without invalid addresses.
func (p *portalRecord) portals() (all []Portal) {
	for _, a := range p.Addresses {
		host, port, err := net.SplitHostPort(a)
		number, notNumber := strconv.ParseUint(port, 10, 16)
		if err == nil && notNumber == nil && host != "" {
			all = append(all, Portal{Host: host, Port: int(number), Group: p.Group})
		}
	}
	return all
}

// Announce keeps the record of this gateway until ctx ends, and then removes it.
func (s *Portals) Announce(ctx context.Context) {
	if s.records == nil {
		return
	}
	key := s.prefix + strconv.Itoa(int(s.group))
	trouble := false
	var version uint64
	for {
		var err error
		version, err = s.announcePortal(ctx, key, version)
		if err != nil && !trouble && ctx.Err() == nil {
			s.log.Warn("other gateways do not learn of this one's portals yet", "error", err)
		}
		trouble = err != nil
		if !waits.Nap(ctx, announceEvery, s.listening) { // another listener is announced at once
			s.withdraw(ctx, key)
			return
		}
	}
}

// announcePortal writes the record, whatever was in it, and returns its version. last is that of the
// previous call, or 0.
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
		data, err := json.Marshal(portalRecord{Group: s.group, Addresses: addresses, Updated: time.Now().UTC()})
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
	ctx, cancel := timing.Within(context.WithoutCancel(ctx), s.records, portalPatience)
	defer cancel()
	_, _ = records.Update(ctx, s.records, key, func(stored backend.Record) ([]byte, error) {
		if !slices.Contains(s.written, string(stored.Data)) {
			return nil, backend.ErrNotFound
		}
		return nil, nil
	})
}

// Troubles reports another gateway that has the same portal group. flag is the one that sets the group.
func (s *Portals) Troubles(flag string) []backend.Trouble {
	rival, present := s.rivals.Get(s.group)
	if !present {
		return nil
	}
	p := problem.New(problem.PortalGroupShared, problem.Subject{}, "the gateway at %.200s has portal group %d too", strings.Join(rival.Cause, ", "), s.group)
	p = p.Explained("discovery lists only one of the two, so hosts may have no path to fail over to", "give each gateway its own "+flag)
	return []backend.Trouble{backend.TroubleOf(p, rival.Since)}
}

// addresses are those of all listeners; one that listens everywhere has those of the
// machine, without the loopback's.
func (s *Portals) addresses() (all []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range s.own {
		if !a.IP.IsUnspecified() {
			all = append(all, a.String())
			continue
		}
		ip4 := a.IP.To4() != nil // 0.0.0.0, and not [::]
		for _, ip := range machineAddresses() {
			if !ip4 || ip.To4() != nil {
				all = append(all, net.JoinHostPort(ip.String(), strconv.Itoa(a.Port)))
			}
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

func machineAddresses() (all []net.IP) {
	addresses, err := net.InterfaceAddrs()
	if err != nil {
		return nil
	}
	for _, a := range addresses {
		if n, ok := a.(*net.IPNet); ok && n.IP.IsGlobalUnicast() {
			all = append(all, n.IP)
		}
	}
	return all
}
