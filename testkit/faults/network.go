package faults

import (
	"math/rand/v2"
	"net"
	"sync"
	"time"
)

// Rule says what happens to bytes from one party to another. The zero Rule forwards them at once.
type Rule struct {
	// Hold keeps them until the rule changes. The connections stay open.
	Hold bool
	// Delay, and a random time up to Jitter, pass before they arrive. They stay in order.
	Delay, Jitter time.Duration
	// BytesPerSecond limits the throughput; 0 for no limit.
	BytesPerSecond int64
	// MTU, unless 0, is the most bytes that arrive at once. What is larger is held until the rule
	// changes, with all that follows on its connection: TCP sends it again and again, in vain.
	MTU int
}

// holds says whether the rule keeps a piece of n bytes.
func (r Rule) holds(n int) bool { return r.Hold || r.MTU > 0 && n > r.MTU }

// Anyone stands for every party, and for processes without a name; see Identify.
const Anyone = "*"

type direction struct{ from, to string }

// Network has the connections between parties. Each party has a name.
type Network struct {
	sockets knownSockets

	mu      sync.Mutex // guards what follows
	rnd     *rand.Rand
	rules   map[direction]Rule
	changed chan struct{} // closed when rules change
	parties map[int]string
	proxies []*Proxy
	pairs   map[*pair]struct{}
	closed  bool

	running sync.WaitGroup
}

// NewNetwork returns a Network without rules and parties. The seed is for the jitter.
func NewNetwork(seed uint64) *Network {
	return &Network{
		rnd: rand.New(rand.NewPCG(seed, 1)), rules: map[direction]Rule{}, changed: make(chan struct{}),
		parties: map[int]string{}, pairs: map[*pair]struct{}{},
	}
}

// Identify assigns the connections that a process makes to a party. Without it, they belong to
// Anyone.
func (n *Network) Identify(pid int, party string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.parties[pid] = party
}

// Set sets the rule for the bytes that from sends to to, on connections that either of them has
// made. A rule for two names overrides rules with Anyone, and a rule for the sender overrides one
// for the receiver.
func (n *Network) Set(from, to string, r Rule) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.rules[direction{from, to}] = r
	n.signalChange()
}

// Block holds both directions between two parties.
func (n *Network) Block(a, b string) {
	n.Set(a, b, Rule{Hold: true})
	n.Set(b, a, Rule{Hold: true})
}

// Heal drops every rule.
func (n *Network) Heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.rules = map[direction]Rule{}
	n.signalChange()
}

func (n *Network) signalChange() {
	close(n.changed)
	n.changed = make(chan struct{})
}

// rule returns the present rule, and a channel that is closed when it may have changed.
func (n *Network) rule(d direction) (Rule, <-chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, try := range []direction{d, {d.from, Anyone}, {Anyone, d.to}, {Anyone, Anyone}} {
		if r, ok := n.rules[try]; ok {
			return r, n.changed
		}
	}
	return Rule{}, n.changed
}

func (n *Network) jitter(r Rule) time.Duration {
	if r.Jitter <= 0 {
		return r.Delay
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	return r.Delay + time.Duration(n.rnd.Int64N(int64(r.Jitter)+1))
}

// Cut resets every connection between two parties.
func (n *Network) Cut(a, b string) {
	match := func(name, want string) bool { return want == Anyone || name == want }
	n.mu.Lock()
	var cut []*pair
	for p := range n.pairs {
		if match(p.from, a) && match(p.to, b) || match(p.from, b) && match(p.to, a) {
			cut = append(cut, p)
		}
	}
	n.mu.Unlock()
	for _, p := range cut {
		p.reset()
	}
}

// Listen starts a proxy for party to, which listens at target. Give the proxy's address to the
// others.
func (n *Network) Listen(to, target string) (*Proxy, error) {
	l, err := listenBelowEphemeral()
	if err != nil {
		return nil, err
	}
	p := &Proxy{net: n, to: to, addr: l.Addr().String(), target: target, listener: l, wake: make(chan struct{}, 1), quit: make(chan struct{})}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.closed {
		l.Close()
		return nil, net.ErrClosed
	}
	n.proxies = append(n.proxies, p)
	n.running.Go(func() { p.accept(l) })
	n.running.Go(p.watch)
	return p, nil
}

// Close stops listening, resets all connections, and waits for all goroutines.
func (n *Network) Close() {
	n.mu.Lock()
	n.closed = true
	proxies := n.proxies
	n.mu.Unlock()
	for _, p := range proxies {
		p.close()
	}
	n.Cut(Anyone, Anyone)
	n.running.Wait()
}
