package multipath

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"reflect"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/onset"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// Each gateway stores its portals in a record of the metadata, so that discovery at one gateway can list the portals of
// all gateways that serve the same targets.
const (
	// announceEvery is how often a gateway renews its record.
	announceEvery = 30 * time.Second
	// portalLife is how long other gateways list a record that is not renewed. It is long because clocks differ, and
	// because a dead portal costs an initiator only one failed login.
	portalLife = 10 * time.Minute
	// refreshEvery is how often a gateway reads the records of the others.
	refreshEvery = 2 * time.Second
	// portalTimeout bounds one call to the metadata.
	portalTimeout = 2 * time.Second
	maxPortals    = 64
)

// portalRecord is a gateway's portals as they are stored.
type portalRecord struct {
	Group     uint16    `json:"group"`
	Addresses []string  `json:"addresses"`
	Updated   time.Time `json:"updated"`
	// Gateway is the gateway's name, Host is the name of its machine, and Forward has the addresses at which other
	// gateways reach it. All three may be missing.
	Gateway string   `json:"gateway,omitempty"`
	Host    string   `json:"host,omitempty"`
	Forward []string `json:"forward,omitempty"`
	// ReadOnly says that the gateway refuses writes.
	ReadOnly bool `json:"read_only,omitempty"`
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
	listening chan struct{} // signalled when a listener is added
	// rivals has the addresses of another gateway that uses this portal group. Both gateways write the same record,
	// which is how they notice each other.
	rivals onset.Board[uint16, []string]
	// written has the values that this gateway has sent and that the record may still hold. A write that fails or
	// is cancelled may have been stored with an unknown version, so the gateway recognizes its record by the value.
	// Only the goroutine of Announce uses it.
	written []string

	// gateway has the fields that a Node adds to the record.
	gateway portalRecord
	// Changed wakes when the portals of the other gateways have changed.
	Changed waits.Broadcast
	// outdated makes follow read their records again at once.
	outdated   chan struct{}
	refreshing waits.Mutex
	// announced is called whenever the record is stored.
	announced func()

	mu  sync.Mutex // guards all below
	own []*net.TCPAddr
	// advertised says that own has the addresses that hosts see, instead of those of the listeners.
	advertised bool
	// known has the records of the other gateways as last read, sorted by group. The slice is never modified.
	known []portalRecord
	// failed is when reading them has last failed.
	failed time.Time
}

// NewPortals returns the Portals of a protocol, such as "iscsi". shared is nil for a gateway that shares no volumes.
func NewPortals(protocol string, group uint16, shared Records, log *slog.Logger) *Portals {
	return &Portals{prefix: protocol + "-portal/", group: group, records: shared, log: log, listening: make(chan struct{}, 1), outdated: make(chan struct{}, 1), announced: func() {}}
}

// Add notes the address of a listener.
func (s *Portals) Add(address net.Addr) {
	if a, ok := address.(*net.TCPAddr); ok {
		s.mu.Lock()
		s.own = append(s.own, a)
		s.mu.Unlock()
		waits.Wake(s.listening)
	}
}

// Advertised is a listener that hosts reach at another address, as behind NAT.
type Advertised struct {
	net.Listener
	As *net.TCPAddr
}

// AddListener is Add for a listener that may be Advertised.
func (s *Portals) AddListener(l net.Listener) {
	address := l.Addr()
	if a, is := l.(Advertised); is {
		s.mu.Lock()
		s.advertised, address = true, a.As
		s.mu.Unlock()
	}
	s.Add(address)
}

// List returns the portal that an initiator has reached, then this gateway's other portals, and then those of the other
// gateways. While the metadata are unreachable it returns the last known portals, because hosts disconnect from a portal
// that disappears from the list.
func (s *Portals) List(ctx context.Context, reached net.Addr) []Portal {
	s.mu.Lock()
	if s.advertised {
		reached = s.own[0]
	}
	s.mu.Unlock()
	own := Portal{Group: s.group, Host: fmt.Sprint(reached)}
	if a, ok := reached.(*net.TCPAddr); ok {
		own.Host, own.Port = a.IP.String(), a.Port
	}
	portals := append([]Portal{own}, s.otherPortals(own)...)
	if s.records != nil {
		ctx, cancel := context.WithTimeout(ctx, timing.Of(s.records).Gateway().Glance)
		defer cancel()
		_ = s.refresh(ctx)
	}
	for _, r := range s.others() {
		portals = append(portals, slices.DeleteFunc(r.portals(), func(p Portal) bool { return p.isLocal() && !own.isLocal() })...)
	}
	return portals[:min(len(portals), maxPortals)]
}

func (p Portal) isLocal() bool { return net.ParseIP(p.Host).IsLoopback() }

func (p *portalRecord) isLocal() bool {
	return !slices.ContainsFunc(p.portals(), func(p Portal) bool { return !p.isLocal() })
}

// others returns the records of the other gateways, by group. It does no IO.
func (s *Portals) others() []portalRecord {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.known
}

// refresh reads the records of the other gateways. After an outage of the metadata, no record expires until every
// gateway has had time to renew its own.
func (s *Portals) refresh(ctx context.Context) error {
	if !s.refreshing.Acquire(ctx) {
		return ctx.Err()
	}
	defer s.refreshing.Unlock()
	stored, err := s.records.Records(ctx, s.prefix)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		s.failed = time.Now()
		return err
	}
	var next []portalRecord
	for _, r := range stored {
		p, err := decodePortals(r.Data)
		spared := time.Since(s.failed) < 2*announceEvery && slices.ContainsFunc(s.known, func(k portalRecord) bool { return k.Group == p.Group })
		if err == nil && p.Group != s.group && (spared || time.Since(p.Updated) < portalLife) {
			p.Updated = time.Time{}
			next = append(next, p)
		}
	}
	slices.SortFunc(next, func(a, b portalRecord) int { return cmp.Compare(a.Group, b.Group) })
	if !reflect.DeepEqual(next, s.known) {
		s.known = next
		s.Changed.Wake()
	}
	return nil
}

// follow polls the records of the other gateways until ctx ends.
func (s *Portals) follow(ctx context.Context) {
	for again := true; again; again = waits.Nap(ctx, refreshEvery, s.outdated) {
		brief, cancel := timing.Within(ctx, s.records, portalTimeout)
		_ = s.refresh(brief) // an unreachable MDS is reported elsewhere
		cancel()
	}
}

// otherPortals returns the portals of this gateway, except the one that the initiator has reached. A wildcard listener
// adds none, because it is unknown which of the machine's addresses are meant for initiators. Loopback addresses are
// listed only for an initiator on this machine.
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
	if p.Group == 0 || max(len(p.Addresses), len(p.Forward)) > maxPortals {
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

// addresses returns the addresses of all listeners; see Addresses.
func (s *Portals) addresses() (all []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return Addresses(s.own...)
}

// Addresses returns the addresses at which other machines may reach the listeners. A wildcard listener stands for all
// global unicast addresses of this machine.
func Addresses(listeners ...*net.TCPAddr) (all []string) {
	for _, a := range listeners {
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
	all = slices.Compact(all)
	return all[:min(len(all), maxPortals)]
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
