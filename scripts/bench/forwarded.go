package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
)

// The set "forwarded" compares the two paths of one host to one unit of a cluster: through the gateway that owns the
// unit, and through a relay, which is a second gateway that forwards. The host is logged in at both throughout. The relay
// is drained, or the unit would follow the IO. The CPU time of either path is that of both gateways and all chunkservers.

// eachTargetFront runs a set for NVMe and for iSCSI, in a directory of its own each.
func eachTargetFront(c config, run func(config, tcpFront) error) (err error) {
	for _, front := range []tcpFront{nvmeFront, iscsiFront} {
		own := c
		if own.dir, err = os.MkdirTemp(c.dir, ""); err != nil {
			return err
		}
		if err := errors.Join(run(own, front), os.RemoveAll(own.dir)); err != nil {
			return fmt.Errorf("%s: %w", front.name, err)
		}
	}
	return nil
}

func runForwarded(c config, front tcpFront, fill workload, interrupted <-chan os.Signal) error {
	var paths []*server
	for _, build := range c.builds() {
		direct, forwarded := front.name+" direct"+build.label, front.name+" forwarded"
		forwards := build.label == "" && c.wants(forwarded)
		if !forwards && !c.wants(direct) {
			continue
		}
		p := &gatewayPair{config: build, front: front}
		defer p.stop()
		if err := p.start(fill); err != nil {
			return err
		}
		if forwards {
			if err := p.relay.command(c.bin, "gateway", "drain"); err != nil {
				return err
			}
			paths = append(paths, p.path(forwarded, p.relay))
		}
		if c.wants(direct) {
			paths = append(paths, p.path(direct, p.owner))
		}
	}
	if len(paths) == 0 {
		fmt.Fprintf(os.Stderr, "forwarded: %s: NOT RUN: no path is called %q\n", front.name, c.server)
		return nil
	}
	return runRounds(c, newResults("forwarded", paths), interrupted)
}

// gatewayPair is a cluster with two gateways.
type gatewayPair struct {
	config
	front        tcpFront
	owner, relay *server
	control      *control.Client
	idle         []lightClient
	// opened is the volume as it was when only the owner had a session.
	opened   backend.VolumeInfo
	profiler profiler
}

func (p *gatewayPair) start(fill workload) (err error) {
	if p.owner, err = p.front.server("cluster", p.config); err != nil {
		return err
	}
	p.relay = &server{name: "relay", socket: p.owner.socket + "2"}
	if p.relay.portal, err = freeAddress(); err != nil {
		return err
	}
	p.relay.env = append(slices.Clone(p.owner.env), "CURVE_CONTROL="+p.owner.control+"2")
	p.relay.argv = []string{p.bin, "serve", "--nbd-listen", "unix:" + p.relay.socket, "--log-level", "warn", "--mds", p.owner.mds,
		p.front.flag("listen"), "tcp:" + p.relay.portal, p.front.flag("portal-group"), "2"} // a build of -old may assign none
	p.profiler.dir = p.profileDir
	if err := cmp.Or(p.profiler.add("owner", p.owner), p.profiler.add("relay", p.relay)); err != nil {
		return err
	}
	for _, s := range []*server{p.owner, p.relay} {
		if err := s.start(); err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
	}
	for _, w := range []workload{fill, warmUp} {
		if _, err := p.owner.run(w, 0, p.sizeMiB); err != nil {
			return fmt.Errorf("%s: %w", w.name, err)
		}
	}
	if p.control, err = control.Dial(context.Background(), p.owner.control); err != nil {
		return err
	}
	if err := p.stayAt(p.owner); err != nil {
		return err
	}
	if p.opened, err = p.control.Volume(context.Background(), p.owner.export); err != nil {
		return err
	}
	return p.stayAt(p.relay)
}

// stayAt keeps an idle session at a gateway. The owner has the unit open when it returns.
func (p *gatewayPair) stayAt(s *server) error {
	client, err := p.front.dial(s.portal)
	if err != nil {
		return err
	}
	p.idle = append(p.idle, client)
	if s == p.owner {
		err = doBlock(client, false)
	}
	go func() { _, _ = client.await() }() // this answers pings
	return err
}

// path returns the server that measures the portal of one of the gateways.
func (p *gatewayPair) path(name string, through *server) *server {
	gateways := []process{{"the owner", p.owner.cmd.Process.Pid}, {"the relay", p.relay.cmd.Process.Pid}}
	s := &server{name: name, portal: through.portal, dial: p.front.dial, others: append(gateways, p.owner.others...)}
	s.around = func(w workload, run func() error) error {
		err := p.profiler.during(strings.ReplaceAll(name+" "+w.name, " ", "-"), p.runtime, run)
		return errors.Join(err, p.checkOwner())
	}
	return s
}

// checkOwner also notices a unit that has moved and come back, because each open raises the epoch.
func (p *gatewayPair) checkOwner() error {
	v, err := p.control.Volume(context.Background(), p.owner.export)
	if err == nil && (v.Owner == "" || v.Owner != p.opened.Owner || v.Epoch != p.opened.Epoch) {
		err = fmt.Errorf("the unit has moved from %q with epoch %d to %q with epoch %d", p.opened.Owner, p.opened.Epoch, v.Owner, v.Epoch)
	}
	return err
}

func (p *gatewayPair) stop() {
	for _, client := range p.idle {
		client.Close()
	}
	if p.control != nil {
		_ = p.control.Close()
	}
	for _, s := range []*server{p.relay, p.owner} {
		if s != nil {
			s.stop()
			for line := range strings.Lines(s.log.String()) {
				if !strings.HasPrefix(line, "listening ") { // a warning may explain a figure
					fmt.Fprint(os.Stderr, s.name, ": ", line)
				}
			}
		}
	}
}
