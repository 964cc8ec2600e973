package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/host/site"
)

// fullShare is how full a disk may be and still receive replicas.
const fullShare = 0.85

// Leave plans to move this machine's replicas elsewhere, and to delete its servers. With force, nothing is moved and
// nothing deleted: the directories are renamed. None of the steps is undone; a repetition goes on with them.
func (m Machine) Leave(ctx context.Context, force bool) (*Plan, error) {
	return m.plan(func(p *planner) error {
		if !p.member {
			return nil
		}
		if err := p.checkGatewayUnused(ctx); err != nil {
			return err
		}
		var err error
		if len(p.mds)+len(p.chunkservers) > 0 && !force {
			if err = p.connectAsMember(ctx); err == nil {
				force, err = p.isUnused(ctx)
			}
		}
		if err == nil && !force {
			err = cmp.Or(p.planDrain(ctx, p.chunkservers), p.planMDSRemoval())
		}
		if err != nil {
			return fmt.Errorf("%w\nto dismantle the cluster, or to leave one that is gone, give --force", err)
		}
		p.planDeparture(force)
		return nil
	})
}

// RemoveDisk plans to move the replicas of a disk elsewhere, and to delete its chunkserver.
func (m Machine) RemoveDisk(ctx context.Context, disk string) (*Plan, error) {
	return m.plan(func(p *planner) error {
		if err := p.connectAsMember(ctx); err != nil {
			return err
		}
		var disks []string
		for _, s := range p.chunkservers {
			disks = append(disks, s.disk())
			if s.disk() == site.Resolve(disk) {
				return p.planDrain(ctx, []server{s})
			}
		}
		return fmt.Errorf("%w: no chunkserver of this machine has that disk; they have %q", backend.ErrNotFound, disks)
	})
}

// isUnused reports whether this machine is the whole cluster, and has never stored data.
func (p *planner) isUnused(ctx context.Context) (bool, error) {
	c := p.cluster
	copysets, err := c.Copysets(ctx)
	return len(copysets) == 0 && len(p.mds) == 1 && len(c.mds) == 1 && c.mds[0].Address == p.mds[0].address() && len(c.chunkservers) <= len(p.chunkservers), err
}

func isAmong(servers []server, c backend.ServerInfo) bool {
	return slices.ContainsFunc(servers, func(s server) bool { return s.address() == c.Address })
}

// checkRoom returns backend.ErrBusy unless the other chunkservers can take the replicas, each in a failure domain of its own.
// A retirement cannot be taken back.
func (c *cluster) checkRoom(ctx context.Context, leaving []server) error {
	copysets, notes, err := c.CopysetsWithNotes(ctx)
	if err != nil || len(copysets) == 0 {
		return err
	} else if len(notes.Pools) == 0 {
		return c.checkRoomIn(backend.Pool{Replicas: len(copysets[0].Peers)}, leaving)
	}
	pools, err := c.ListPools(ctx)
	for _, pool := range pools {
		if lacks := c.checkRoomIn(pool.Pool, leaving); lacks != nil && pool.Volumes > 0 { // an empty pool may lose all its disks
			return fmt.Errorf("%w, or move or purge the volumes of pool %s", lacks, pool.Name)
		}
	}
	return err
}

func (c *cluster) checkRoomIn(pool backend.Pool, leaving []server) error {
	var moved int64
	held, domain := 0, cmp.Or(pool.Domain, backend.DomainMachine)
	room := map[string]int64{}
	for _, s := range c.chunkservers {
		switch {
		case s.Pool.Name != backend.PoolKey(pool.Name):
		case isAmong(leaving, s):
			moved, held = moved+s.UsedBytes, held+s.Copysets
		case s.State == backend.ServerOnline:
			in := map[backend.FailureDomain]string{backend.DomainDisk: s.ID.Name(), backend.DomainMachine: s.Machine, backend.DomainZone: s.Zone}
			room[in[domain]] += max(0, int64(fullShare*float64(s.Capacity()))-s.UsedBytes)
		}
	}
	var total int64
	for _, bytes := range room {
		total += bytes
	}
	switch {
	case held == 0:
	case len(room) < pool.Replicas:
		return fmt.Errorf("%w: %d replicas need as many %ss, and only %d with a working disk would be left: add the replacement first", backend.ErrBusy, pool.Replicas, domain, len(room))
	case total < moved:
		return fmt.Errorf("%w: %s must move, and the other disks have room for %s: add a disk first", backend.ErrBusy, plain.Size(moved), plain.Size(total))
	}
	return nil
}

func (p *planner) planDrain(ctx context.Context, leaving []server) error {
	if len(leaving) == 0 {
		return nil
	}
	p.add(func(ctx context.Context) error { return p.drain(ctx, leaving) }, nil, "move the replicas to other disks")
	for _, s := range leaving {
		p.add(func(ctx context.Context) error {
			if err := p.Services.Stop(ctx, s.unit()); err != nil {
				return err
			}
			if err := p.cluster.forget(ctx, s.address()); err != nil {
				return err
			}
			if err := p.erase(s); err != nil {
				p.sayf("warning: %v", err) // the disk may be broken
			}
			return os.Remove(p.path(s.file()))
		}, nil, "stop %s, and delete %s", s, s.DataDir)
		// Data is deleted only after the MDS has confirmed that it is elsewhere, and the MDS is asked by address.
		if !slices.ContainsFunc(p.cluster.chunkservers, func(c backend.ServerInfo) bool { return c.Address == s.address() }) && !isEmpty(s.DataDir) {
			return fmt.Errorf("%w: the cluster has no chunkserver at %s, but %s has data: restart %s if its address was changed, or delete the directory if it was forgotten",
				backend.ErrNotFound, s.address(), s.DataDir, s.unit())
		}
	}
	return p.cluster.checkRoom(ctx, leaving)
}

// drain retires chunkservers, and waits for as long as it takes.
func (p *planner) drain(ctx context.Context, leaving []server) error {
	for _, c := range p.cluster.chunkservers {
		if !isAmong(leaving, c) {
			continue
		}
		if err := p.cluster.Retire(ctx, c.ID); err != nil {
			return err
		}
	}
	p.Say("  the move goes on if you interrupt this command; repeat it later to finish")
	said := 0
	for range waits.NowAndTicks(ctx, 2*pollEvery) {
		all, err := p.cluster.Servers(ctx)
		left, done := 0, err == nil
		for _, c := range all {
			if isAmong(leaving, c) && c.State != backend.ServerRetired {
				left, done = left+c.Copysets, false
			}
		}
		if done {
			return nil
		}
		if left != said && left > 0 {
			said = left
			p.sayf("  replicas left: %d", left)
		}
	}
	return ctx.Err()
}

func (p *planner) planMDSRemoval() error {
	for _, s := range p.mds {
		if !slices.ContainsFunc(p.cluster.mds, func(m backend.MDSInfo) bool { return m.Voter && m.Address != s.address() }) {
			return fmt.Errorf("%w: this machine has the only MDS that votes: let the other machines leave first, or join more", backend.ErrBusy)
		}
		p.add(func(ctx context.Context) error {
			if err := p.cluster.removeMDS(ctx, s.address()); err != nil {
				return err
			}
			if err := p.stopAndErase(ctx, s); err != nil {
				return err
			}
			return os.Remove(p.path(s.file()))
		}, nil, "take the MDS out of the cluster, and delete %s", s.DataDir)
		if len(p.cluster.mds) == wantedMDS {
			p.afterwards = append(p.afterwards, "two MDS are left, and the cluster needs both: run `curve-nbd cluster join` on a new machine, or again on a member without an MDS")
		}
	}
	return nil
}

// planDeparture gives the gateway its directory back. With keep, it renames the servers' directories.
func (p *planner) planDeparture(keep bool) {
	suffix := ".left-" + time.Now().UTC().Format("20060102-150405")
	putAway := func(dir string) {
		if keep && exists(dir) {
			p.add(func(context.Context) error { return os.Rename(dir, dir+suffix) }, nil, "rename %s to %s", dir, dir+suffix)
		} else if exists(dir) {
			p.add(func(context.Context) error { return os.RemoveAll(dir) }, nil, "delete %s", dir)
		}
	}
	stop := func(unit string) action {
		return func(ctx context.Context) error { return p.Services.Stop(ctx, unit) }
	}
	p.add(func(ctx context.Context) error {
		if err := p.checkGatewayUnused(ctx); err != nil { // the move may have taken hours
			return err
		}
		return p.Services.Stop(ctx, gatewayUnit)
	}, nil, "stop the gateway")
	if keep {
		for _, s := range slices.Concat(p.chunkservers, p.mds) {
			p.add(stop(s.unit()), nil, "stop %s", s)
			putAway(s.DataDir)
		}
	}
	others := p.otherMDS()
	if p.cluster != nil {
		others = slices.DeleteFunc(p.cluster.mdsAddresses(), func(address string) bool { return len(p.mds) > 0 && address == p.mds[0].address() })
	}
	if len(others) > 0 {
		p.add(func(ctx context.Context) error { p.resign(ctx, others, false); return nil }, nil, "have the cluster revoke this machine's certificates")
	}
	putAway(p.path(tlsDir))
	p.add(func(context.Context) error {
		g, err := readGatewaySettings(p.gateway.path)
		if err != nil {
			return err
		}
		return errors.Join(writeText(g.path, g.offCluster()), os.RemoveAll(p.path(cacheFile)))
	}, nil, "remove the cluster from %s", p.gateway.path)
	putAway(p.path(serversDir))
	p.add(func(ctx context.Context) error { return p.Services.Start(ctx, gatewayUnit) }, nil, "start the gateway on its local directory")
}
