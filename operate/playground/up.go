package playground

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/pki"
)

const (
	// MaxMDS is the number of MDS whose ports fit below those of cs1.
	MaxMDS = 5
	// DefaultChunkservers is how many a new cluster has.
	DefaultChunkservers = 3
	// MaxChunkservers is above what makes sense on one machine.
	MaxChunkservers = 32

	maxReplicas       = 3
	copysetsPerServer = 2 // all servers share one disk, and each copyset costs raft rounds
	// portsPerMember leaves room between a server's ports and the next one's, so
	// that they are easy to tell apart: cs1 on 6710, cs2 on 6720. The MDS share the first
	// ten: mds1 on 6700, mds2 on 6702.
	portsPerMember = 10
	portsPerMDS    = portsPerMember / MaxMDS
	// reportTime is longer than the interval between two reports of a chunkserver.
	reportTime = 2 * time.Second
	// upTries is how often a new cluster tries other ports if another process takes one between the check and the
	// start. exitBusy is the exit code of a server whose port is taken.
	upTries  = 5
	exitBusy = 4
)

// Options say what cluster Up makes. Zero values stand for the defaults, or for what the
// cluster has.
type Options struct {
	// MDS is an odd number up to MaxMDS, 1 by default. More than an existing cluster has are
	// added to it.
	MDS int
	// Chunkservers, up to MaxChunkservers. More than an existing cluster has are added to
	// it.
	Chunkservers int
	// Copysets is how many the cluster has: by default two for each chunkserver. More than an existing cluster has
	// are added to it.
	Copysets int
	// Port is the first of the cluster's ports, up to MaxPort: by default that of its first MDS, for a new
	// cluster DefaultPort. If one that a new server would have is taken, new servers take others.
	Port int
	// ChunkserverFlags are more flags for every chunkserver of a new cluster.
	ChunkserverFlags []string
	// TLS and TLSDir are the servers' --tls and --tls-dir: by default require, and pki.DefaultDir.
	TLS    pki.Mode
	TLSDir string
	// Metrics has each server answer HTTP, to everybody on this machine, until all have stopped.
	Metrics bool
}

// Up creates or grows the cluster according to the options, starts the servers that do not run, and returns when every
// copyset has a leader.
//
// It returns backend.ErrInvalid for a directory that holds something else, and for fewer chunkservers than there are.
// It returns backend.ErrExists for options that an existing cluster cannot take. Other errors include ErrNotReady and
// *ExitError.
func (c *Cluster) Up(ctx context.Context, o Options) (status topology.Status, err error) {
	if err := c.makeDir(); err != nil {
		return status, err
	}
	err = c.locked(ctx, func() error {
		f, err := c.read()
		s := &starter{c, f}
		switch {
		case errors.Is(err, backend.ErrNotFound):
			err = s.startNew(ctx, o)
		case err == nil:
			if err = s.grow(ctx, o); err == nil {
				err = s.startAndRegister(ctx)
			}
		}
		if err == nil {
			status, err = s.awaitLeaders(ctx)
		}
		return err
	})
	return status, err
}

// startNew creates a cluster. If another process takes a port between the check and the start, it tries other ports,
// which is safe because no server has stored them yet.
func (s *starter) startNew(ctx context.Context, o Options) error {
	for try := 1; ; try++ {
		if err := s.design(o); err != nil {
			return err
		}
		err := s.startAndRegister(ctx)
		var exited *ExitError
		if !errors.As(err, &exited) || exited.Code != exitBusy || try == upTries {
			return err
		}
		s.note("%v; trying other ports", err)
		if err := s.stop(ctx, s.file, syscall.SIGKILL); err != nil {
			return err
		}
		o.Port = randomPort
	}
}

// design plans a new cluster.
func (s *starter) design(o Options) error {
	chunkservers := cmp.Or(o.Chunkservers, DefaultChunkservers)
	ports, err := pickPorts(cmp.Or(o.Port, DefaultPort), portsPerMember*(1+chunkservers))
	if err != nil {
		return err
	}
	s.file = &file{
		Format: fileFormat, Copysets: cmp.Or(o.Copysets, copysetsPerServer*chunkservers),
		Replicas: min(maxReplicas, chunkservers), ChunkserverFlags: o.ChunkserverFlags,
	}
	if err := s.file.setAccess(o); err != nil {
		return err
	}
	s.file.addMDS(ports[:portsPerMDS*cmp.Or(o.MDS, 1)])
	s.file.add(ports[portsPerMember:])
	return s.save(s.file)
}

// grow adds servers until the cluster has as many as the options ask for.
func (s *starter) grow(ctx context.Context, o Options) error {
	if err := s.file.setAccess(o); err != nil {
		return err
	}
	if err := s.growMDS(ctx, o); err != nil {
		return err
	}
	have := len(s.file.of(roleChunkserver))
	more := o.Chunkservers - have
	switch {
	case o.Copysets != 0 && o.Copysets < s.file.Copysets:
		return fmt.Errorf("%w: the cluster in %s has %d copysets, and their number can only grow", backend.ErrExists, s.Path(), s.file.Copysets)
	case len(o.ChunkserverFlags) > 0:
		return fmt.Errorf("%w: the cluster in %s exists: --chunkserver-flag is for new ones", backend.ErrExists, s.Path())
	case o.Chunkservers == 0 || more == 0:
		s.file.Copysets = max(s.file.Copysets, o.Copysets)
		return s.save(s.file)
	case more < 0:
		return fmt.Errorf("%w: the cluster in %s has %d chunkservers: to have fewer, empty one first with `curve-nbd chunkserver retire`", backend.ErrInvalid, s.Path(), have)
	}
	ports, err := pickPorts(cmp.Or(o.Port, s.file.basePort())+portsPerMember*(1+have), portsPerMember*more)
	if err != nil {
		return err
	}
	s.file.add(ports)
	if s.file.Copysets == copysetsPerServer*have { // any other number was chosen, and stays
		s.file.Copysets += copysetsPerServer * more
	}
	s.file.Copysets = cmp.Or(o.Copysets, s.file.Copysets)
	return s.save(s.file)
}

func (s *starter) growMDS(ctx context.Context, o Options) error {
	if o.MDS != 0 && o.MDS < len(s.file.of(roleMDS)) {
		if err := s.leave(ctx); err != nil {
			return err
		}
	}
	have := len(s.file.of(roleMDS))
	more := o.MDS - have
	switch {
	case o.MDS == 0:
		return nil
	case more == 0:
		return s.save(s.file)
	case more < 0:
		return fmt.Errorf("%w: the cluster in %s has %d MDS: to have fewer, take them out with `curve-nbd mds remove`", backend.ErrInvalid, s.Path(), have)
	}
	ports, err := pickPorts(cmp.Or(o.Port, s.file.basePort())+portsPerMDS*have, portsPerMDS*more)
	if err != nil {
		return err
	}
	s.file.addMDS(ports)
	return s.save(s.file)
}

// addMDS adds an MDS for every portsPerMDS ports.
func (f *file) addMDS(ports []int) {
	for own := range slices.Chunk(ports, portsPerMDS) {
		f.Members = append(f.Members, member{
			ID: fmt.Sprintf("mds%d", len(f.of(roleMDS))+1), Role: roleMDS, Address: hostPort(own[0]), HTTPAddress: hostPort(own[1]),
		})
	}
}

// add adds a chunkserver for every portsPerMember ports.
func (f *file) add(ports []int) {
	for own := range slices.Chunk(ports, portsPerMember) {
		f.Members = append(f.Members, member{
			ID: backend.ServerID(len(f.of(roleChunkserver)) + 1).Name(), Role: roleChunkserver,
			Address: hostPort(own[0]), PeerAddress: hostPort(own[1]), HTTPAddress: hostPort(own[2]),
		})
	}
}

// startAndRegister starts the servers that do not run. New chunkservers start one after the other, because the MDS
// numbers them in the order of their arrival, and cs2 must get number 2.
func (s *starter) startAndRegister(ctx context.Context) error {
	// The MDS start one after the other, because a new one joins the earlier ones and gets the next number.
	var mds []started
	var failed []error // of servers that the others do not need
	for _, m := range s.file.of(roleMDS) {
		old := s.begun(m)
		one, err := s.start(m)
		if err == nil {
			err = s.awaitReady(ctx, one)
		}
		switch {
		case err == nil, wasRemoved(err):
			mds = append(mds, one)
		case old:
			failed = append(failed, err)
		default:
			return errors.Join(append(failed, err)...)
		}
	}
	meta, err := s.file.dial()
	if err != nil {
		return err
	}
	defer meta.Close()
	servers, err := meta.Servers(ctx)
	if err != nil {
		return errors.Join(append(failed, fmt.Errorf("ask the MDS: %w", err))...)
	}
	if err := s.awaitVotes(ctx, meta, mds); err != nil {
		return err
	}
	var known, unknown []*member
	for _, m := range s.file.of(roleChunkserver) {
		if registered(servers, m) {
			known = append(known, m)
		} else {
			unknown = append(unknown, m)
		}
	}
	failed = append(failed, s.startAndWait(ctx, known...))
	if errors.Join(failed...) != nil {
		return errors.Join(failed...)
	}
	for _, m := range unknown {
		one, err := s.start(m)
		if err != nil {
			return err
		}
		if err := s.awaitRegistered(ctx, meta, one); err != nil {
			return err
		}
	}
	return nil
}

func registered(servers []backend.ServerInfo, m *member) bool {
	return slices.ContainsFunc(servers, func(s backend.ServerInfo) bool { return s.Address == m.Address })
}

// awaitRegistered waits until the MDS knows a chunkserver under its number.
func (s *starter) awaitRegistered(ctx context.Context, meta *remote.Meta, m started) error {
	for range waits.Polls(ctx) {
		servers, err := meta.Servers(ctx)
		if err != nil {
			return fmt.Errorf("wait for %s: %w", m.ID, err)
		}
		for _, server := range servers {
			if name := server.ID.Name(); server.Address == m.Address && name != m.ID && s.file.index(name) >= 0 {
				return fmt.Errorf("%w: the MDS calls %s %s: a chunkserver that is not of this directory has joined this cluster; "+
					"stop it, and make the cluster anew", backend.ErrExists, m.ID, name)
			}
		}
		if registered(servers, m.member) {
			return s.awaitReady(ctx, m)
		}
		if err := s.exited(m); err != nil {
			return err
		}
	}
	return notInTime(ctx, fmt.Sprintf("%s has not registered with the MDS; see %s", m.ID, s.logFile(m.member)))
}

// awaitLeaders waits until every copyset has a leader. It then waits briefly for the first report of each chunkserver.
func (s *starter) awaitLeaders(ctx context.Context) (topology.Status, error) {
	meta, err := s.file.dial()
	if err != nil {
		return topology.Status{}, err
	}
	defer meta.Close()
	var allLed time.Time // zero until they are
	var status topology.Status
	led := 0
	for range waits.Polls(ctx) {
		status = s.file.look(ctx, meta)
		if n := len(status.Copysets); status.Err == nil && n > 0 && n < s.file.Copysets {
			// An MDS that runs has the old number on its command line.
			status.Err = meta.CreateCopysets(ctx, s.file.Copysets, s.file.Replicas)
		}
		led = 0
		for _, c := range status.Copysets {
			if c.Leader != "" {
				led++
			}
		}
		if status.Err == nil && led == len(status.Copysets) && led >= s.file.Copysets {
			if allLed.IsZero() {
				allLed = time.Now()
			}
			if len(status.Reasons) == 0 || time.Since(allLed) > reportTime {
				return status, nil
			}
		}
	}
	what := fmt.Sprintf("%d of %d copysets have a leader; see the logs in %s", led, s.file.Copysets, s.Path())
	if status.Err != nil {
		what += fmt.Sprintf(" (%v)", status.Err)
	}
	return status, notInTime(ctx, what)
}
