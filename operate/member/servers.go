package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/operate/doctor"
	"github.com/opencurve/curve-nbd/operate/host/site"
)

// planMDS adds the steps for this machine's MDS, and returns the addresses of all MDS.
func (p *planner) planMDS(ctx context.Context, others []string, free *ports) (all []string, err error) {
	s := server{DataDir: p.path(mdsDir), Join: others, MinMachines: wantedMDS, TLSDir: p.path(tlsDir)}
	var undo action
	if len(p.mds) > 0 {
		s = p.mds[0]
	} else {
		if s.Listen, err = free.next(mdsPort); err == nil && p.profile.Metrics {
			s.HTTPListen, err = free.forMetrics()
		}
		if err != nil {
			return nil, err
		}
		if !isEmpty(s.DataDir) {
			p.find(doctor.Failed, s.DataDir+" has the metadata of an earlier cluster", "move it away")
		}
		p.findings = append(p.findings, doctor.Disk(p.Mounts, filepath.Dir(s.DataDir))...)
		p.planSettings(s)
		if site.WasUsed(s.DataDir, s.TLSDir) {
			p.add(func(context.Context) error { return site.ForgetUse(s.DataDir, s.TLSDir) }, nil, "let the MDS begin anew in %s", s.DataDir)
		}
		undo = func(ctx context.Context) error {
			if len(others) > 0 {
				if err := p.cluster.removeMDS(ctx, s.address()); err != nil {
					return err
				}
			}
			return p.stopAndErase(ctx, s)
		}
	}
	all = slices.Compact(slices.Sorted(slices.Values(append(slices.Clone(others), s.address()))))
	connect := func(ctx context.Context) error {
		if p.cluster != nil {
			return nil
		}
		return p.connect(ctx, s.TLSDir, all)
	}
	if len(p.mds) > 0 && p.Services.PID(ctx, mdsUnit) != 0 {
		return all, connect(ctx)
	}
	p.planStart(s, undo, func(ctx context.Context) error {
		if err := connect(ctx); err != nil {
			return err
		}
		members, err := p.cluster.MDS(ctx)
		if !slices.ContainsFunc(members, func(m backend.MDSInfo) bool { return m.Address == s.address() && m.Alive }) {
			return cmp.Or(err, errUnheard(s))
		}
		return nil
	})
	return all, nil
}

// planDisks adds the steps for the chunkservers of a request's disks.
func (p *planner) planDisks(ctx context.Context, r Request, mds []string, free *ports) error {
	disks, err := p.checkDisks(r.Disks)
	if err = cmp.Or(err, p.planPool(ctx, r.Pool, r.founds, cmp.Or(r.Replicas, firstPoolReplicas))); err != nil {
		return err
	}
	pool := backend.PoolKey(r.Pool)
	p.checkKinds(slices.DeleteFunc(slices.Clone(disks), func(disk string) bool {
		return !isEmpty(filepath.Join(disk, diskDir)) || slices.ContainsFunc(p.chunkservers, func(s server) bool { return s.disk() == disk })
	}), pool)
	for _, disk := range disks {
		if i := slices.IndexFunc(p.chunkservers, func(s server) bool { return s.disk() == disk }); i >= 0 {
			if has := p.chunkservers[i].Pool; r.Pool != "" && has != pool {
				p.find(doctor.Failed, disk+" is in pool "+backend.PoolName(has), "leave --pool out, or run `curve-nbd cluster remove-disk "+disk+"` first")
			}
			p.planKnownDisk(ctx, p.chunkservers[i])
			continue
		}
		s := server{DataDir: filepath.Join(disk, diskDir), MDS: mds, MDSCache: p.path(cacheFile), Zone: p.profile.Zone, Machine: p.profile.Machine, Pool: pool, TLSDir: p.path(tlsDir)}
		if had, ok := p.former.chunkserverIn(s.DataDir); ok { // firewalls and monitoring know these ports
			s.Listen, s.PeerListen, s.Pool = had.Address, had.PeerAddress, had.Pool.Name
		} else if s.Listen, err = free.next(chunkserverPort); err == nil {
			s.PeerListen, err = free.next(chunkserverPort)
		}
		if err == nil && p.profile.Metrics {
			s.HTTPListen, err = free.forMetrics()
		}
		if err != nil {
			return err
		}
		undo := func(ctx context.Context) error { return p.withdraw(ctx, s) }
		if !isEmpty(s.DataDir) { // the disk comes from another machine
			undo = func(ctx context.Context) error { return p.Services.Stop(ctx, s.unit()) }
			if p.cluster == nil && !p.member {
				p.find(doctor.Failed, s.DataDir+" has the data of an earlier cluster", "move it away, or delete it")
			}
		}
		p.planSettings(s)
		p.planStart(s, undo, func(ctx context.Context) error { return p.heard(ctx, s) })
	}
	return nil
}

// planKnownDisk starts a chunkserver that has settings. On a new disk it gets a new ID, and the old ID is retired.
func (p *planner) planKnownDisk(ctx context.Context, s server) {
	replaced := isEmpty(s.DataDir)
	if !replaced && p.Services.PID(ctx, s.unit()) != 0 {
		return
	}
	p.planStart(s, nil, func(ctx context.Context) error { return p.heard(ctx, s) })
	if replaced {
		p.checkKinds([]string{s.disk()}, s.Pool)
		p.add(func(ctx context.Context) error {
			all, err := p.cluster.at(ctx, s.address())
			for _, old := range all[:max(0, len(all)-1)] {
				err = errors.Join(err, p.cluster.Retire(ctx, old.ID))
			}
			return err
		}, nil, "retire the chunkserver of the previous disk in %s, so that its replicas are rebuilt", s.disk())
	}
}

func (p *planner) planSettings(s server) {
	file := p.path(s.file())
	p.add(func(context.Context) error {
		return writeYAML(file, fmt.Sprintf("Settings of %s. After a change, run: systemctl restart '%s'", s, s.unit()), s)
	}, func(context.Context) error { return os.RemoveAll(file) }, "write %s", file)
}

// planStart adds a step that starts a server and waits until ready succeeds.
func (p *planner) planStart(s server, undo, ready action) {
	p.add(func(ctx context.Context) error {
		if err := p.makeServerDir(s.DataDir); err != nil {
			return err
		}
		if err := p.Services.Start(ctx, s.unit()); err != nil {
			return err
		}
		return eventually(ctx, func() error { return ready(ctx) })
	}, undo, "start %s on %s", s, s.Listen)
}

func errUnheard(s server) error {
	return fmt.Errorf("it runs, but the cluster does not hear it: see `journalctl -u '%s'`", s.unit())
}

// heard succeeds if the MDS gets the heartbeats of the process that runs a chunkserver now.
func (p *planner) heard(ctx context.Context, s server) error {
	pid := p.Services.PID(ctx, s.unit())
	all, err := p.cluster.at(ctx, s.address())
	if !slices.ContainsFunc(all, func(c backend.ServerInfo) bool { return c.PID == pid && !c.Silent }) {
		return cmp.Or(err, errUnheard(s))
	}
	return nil
}

// withdraw undoes the start of a new chunkserver. The MDS refuses to forget one that has replicas, which keeps running.
func (p *planner) withdraw(ctx context.Context, s server) error {
	if all, err := p.cluster.at(ctx, s.address()); err != nil || len(all) > 0 && all[0].Copysets > 0 {
		return cmp.Or(err, fmt.Errorf("%s has replicas already", s))
	}
	if err := p.Services.Stop(ctx, s.unit()); err != nil {
		return err
	}
	if err := p.cluster.forget(ctx, s.address()); err != nil {
		return errors.Join(err, p.Services.Start(ctx, s.unit()))
	}
	return p.erase(s)
}

func (m Machine) stopAndErase(ctx context.Context, s server) error {
	if err := m.Services.Stop(ctx, s.unit()); err != nil {
		return err
	}
	return m.erase(s)
}

// erase deletes the data of a server that the cluster no longer counts on.
func (m Machine) erase(s server) error {
	defer os.Remove(s.DataDir) // unless it is a mount point
	return errors.Join(site.ForgetUse(s.DataDir, s.TLSDir), removeAllBut(s.DataDir, nil))
}
