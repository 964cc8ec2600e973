package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/doctor"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/pki"
)

const (
	// answerTimeout bounds the wait for something that a working cluster does within seconds.
	answerTimeout = 30 * time.Second
	pollEvery     = 500 * time.Millisecond
	// seatsRecord has a line with the time and the host of each machine that is about to start an MDS.
	seatsRecord = "setup/mds"
	// seatLife is when the reservation of a killed command expires.
	seatLife = 10 * time.Minute
)

// cluster is a connection to the MDS, with the servers as they were when it was made.
type cluster struct {
	*remote.Meta
	links        *pki.Links
	mds          []backend.MDSInfo
	chunkservers []backend.ServerInfo
}

// connect sets p.cluster, with the certificates in a directory.
func (p *planner) connect(ctx context.Context, dir string, addresses []string) (err error) {
	c := new(cluster)
	if c.links, err = pki.CommandLinks(dir, pki.ModeRequire); err != nil {
		return err
	}
	if c.Meta, err = remote.DialMeta(addresses, remote.MetaOptions{Dialer: c.links.Dial(pki.MDS)}); err != nil {
		return err
	}
	p.closers = append(p.closers, func() { c.Close() })
	if c.chunkservers, err = c.Servers(ctx); err == nil {
		c.mds, err = c.MDS(ctx)
	}
	if err == nil {
		p.cluster = c
	}
	return err
}

// connectAsMember is connect with the machine's own certificates and settings.
func (p *planner) connectAsMember(ctx context.Context) error {
	if !p.member {
		return errNoMember
	}
	known := p.otherMDS()
	for _, s := range p.mds {
		known = append(known, s.address())
	}
	return p.connect(ctx, p.path(tlsDir), slices.Sorted(slices.Values(known)))
}

// otherMDS returns the addresses that the files have of the MDS on other machines.
func (p *planner) otherMDS() []string {
	known := append(strings.Fields(strings.ReplaceAll(p.gateway.get("mds"), ",", " ")), endpoint.CachedMDS(p.path(cacheFile))...)
	for _, s := range p.mds {
		known = slices.DeleteFunc(append(known, s.Join...), func(address string) bool { return address == s.address() })
	}
	return slices.Compact(slices.Sorted(slices.Values(known)))
}

func mdsName(id backend.ServerID) string { return fmt.Sprintf("mds%d", id) }

func (c *cluster) mdsAddresses() (addresses []string) {
	for _, m := range c.mds {
		addresses = append(addresses, m.Address)
	}
	return addresses
}

// running returns the servers that the MDS hears.
func (c *cluster) running() (all []doctor.Server) {
	for _, m := range c.mds {
		if m.Alive {
			all = append(all, doctor.Server{ID: mdsName(m.ID), Role: pki.MDS, Addresses: []string{m.Address}})
		}
	}
	for _, s := range c.chunkservers {
		if !s.Silent && s.State == backend.ServerOnline {
			all = append(all, doctor.Server{ID: s.ID.Name(), Role: pki.Chunkserver, Addresses: []string{s.Address, s.PeerAddress}})
		}
	}
	return all
}

// at returns the chunkservers that have an address, the oldest first. There are several after a disk was replaced.
func (c *cluster) at(ctx context.Context, address string) ([]backend.ServerInfo, error) {
	all, err := c.Servers(ctx)
	return slices.DeleteFunc(all, func(s backend.ServerInfo) bool { return s.Address != address }), err
}

// removeMDS takes the MDS at an address out of the raft group, if it is in it.
func (c *cluster) removeMDS(ctx context.Context, address string) error {
	all, err := c.MDS(ctx)
	if i := slices.IndexFunc(all, func(m backend.MDSInfo) bool { return m.Address == address }); i >= 0 {
		err = c.RemoveMDS(ctx, all[i].ID)
	}
	if errors.Is(err, backend.ErrNotFound) {
		return nil
	}
	return err
}

// forget takes stopped chunkservers off the list. The MDS refuses that until it has missed their heartbeats.
func (c *cluster) forget(ctx context.Context, address string) error {
	return eventually(ctx, func() error {
		all, err := c.at(ctx, address)
		for _, s := range all {
			err = errors.Join(err, c.Forget(ctx, s.ID))
		}
		return err
	})
}

// reserveMDS reserves for a host the right to run one of the wantedMDS, or frees its reservation, and reports whether the
// host has one. It uses compare-and-swap on a record. Otherwise all machines that join at the same time would start an
// MDS.
func (c *cluster) reserveMDS(ctx context.Context, host string, wanted bool) (seated bool, err error) {
	_, err = records.Update(ctx, c.Meta, seatsRecord, func(old backend.Record) (kept []byte, err error) {
		members, err := c.MDS(ctx)
		taken := len(members)
		for line := range strings.Lines(string(old.Data)) {
			var since int64
			var other string
			_, damaged := fmt.Sscan(line, &since, &other)
			if damaged != nil || other == host || time.Since(time.Unix(since, 0)).Abs() > seatLife {
				continue
			}
			kept = append(kept, line...)
			if !slices.ContainsFunc(members, func(m backend.MDSInfo) bool { return endpoint.Host(m.Address) == other }) {
				taken++
			}
		}
		seated = wanted && taken < wantedMDS
		if seated {
			kept = fmt.Appendln(kept, time.Now().Unix(), host)
		}
		return kept, err
	})
	return seated, err
}

// eventually repeats try until it succeeds, for at most answerTimeout, and returns its last error.
func eventually(ctx context.Context, try func() error) error {
	for end := time.Now().Add(answerTimeout); ; {
		if err := try(); err == nil || time.Now().After(end) || !waits.Sleep(ctx, pollEvery) {
			return err
		}
	}
}
