package member

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/doctor"
	"github.com/opencurve/curve-nbd/operate/endpoint"
)

// readdressHelp follows a finding about a changed address.
const readdressHelp = "run `sudo curve-nbd cluster readdress`; if the MDS have moved too, add --mds with their new addresses"

// Readdress plans the changes for a new address of this machine, of the MDS, or of both. It needs no answer from the
// cluster, which has no quorum until most machines have done this. address has passed CheckAddress, or is "". mds has
// new hosts of MDS, with or without their ports.
func (m Machine) Readdress(ctx context.Context, address string, mds []string) (*Plan, error) {
	return m.plan(func(p *planner) (err error) {
		if !p.member {
			return errNoMember
		}
		if mds, err = withPorts(mds); err != nil {
			return err
		}
		old, told := p.profile.Address, len(mds) > 0
		if !told {
			mds = p.otherMDS()
		}
		if address == "" && p.hasAddress(ctx) {
			address = old
		} else if address == "" {
			if address, err = chooseAddress(ownAddresses(), endpoint.SourceFor(mds)); err != nil {
				return err
			}
		}
		p.checkLasting(address)
		p.checkAnyMDS(ctx, mds, address, told)
		for _, s := range p.mds {
			mds = append(mds, moved(s.address(), old, address))
		}
		mds = slices.Compact(slices.Sorted(slices.Values(mds)))
		if err := p.planMove(old, address, mds); err != nil {
			return err
		}
		for _, s := range slices.Concat(p.mds, p.chunkservers) {
			p.add(func(ctx context.Context) error { return p.Services.RestartLater(ctx, s.unit()) }, nil, "restart %s", s)
		}
		p.add(func(ctx context.Context) error { return p.Services.RestartLater(ctx, gatewayUnit) }, nil, "restart the gateway; its devices wait meanwhile")
		p.afterwards = append(p.afterwards, "once every machine that has moved has done this, see `curve-nbd cluster status`")
		return nil
	})
}

func withPorts(hosts []string) (addresses []string, err error) {
	for _, host := range hosts {
		if _, _, err := net.SplitHostPort(host); err != nil {
			host = net.JoinHostPort(strings.Trim(host, "[]"), strconv.Itoa(mdsPort))
		}
		if strings.ContainsFunc(host, func(r rune) bool { return r <= ' ' || r > '~' || r == '/' }) {
			return nil, plain.UsageErrorf("--mds %q: give the address or the name of an MDS's machine on the network, such as 10.9.0.1", host)
		}
		addresses = append(addresses, host)
	}
	return addresses, endpoint.CheckMDS(addresses)
}

// hasAddress reports whether the address in the settings is still this machine's.
func (s state) hasAddress(ctx context.Context) bool {
	ips, err := net.DefaultResolver.LookupIP(ctx, "ip", s.profile.Address)
	return err != nil || slices.ContainsFunc(ips, endpoint.IsOwn) // a name may resolve again later
}

// checkAnyMDS warns if none of the other MDS listens. That is to be expected on the first machine of a move.
func (p *planner) checkAnyMDS(ctx context.Context, mds []string, own string, told bool) {
	others := slices.DeleteFunc(slices.Clone(mds), func(address string) bool { return endpoint.Host(address) == own })
	ctx, cancel := context.WithTimeout(ctx, 4*pollEvery)
	defer cancel()
	if len(others) == 0 || endpoint.AnyMDSListens(ctx, others) == nil {
		return
	}
	cure := "if they have moved too, repeat this with --mds and their new addresses"
	if told {
		cure = "that is to be expected until their machines have run this command too"
	}
	p.find(doctor.Warning, "no MDS answers at "+strings.Join(others, ", "), cure)
}

// planMove adds the steps that edit the files. The profile is the last, so that a repetition still knows the old address.
func (p *planner) planMove(old, address string, mds []string) error {
	lists := map[string]string{p.path(gatewayFile): "mds"}
	for _, s := range p.chunkservers {
		lists[p.path(s.file())] = "mds"
	}
	for _, s := range p.mds {
		lists[p.path(s.file())] = "join"
		if len(mds) == 1 {
			lists[p.path(s.file())] = ""
		}
	}
	p.add(func(context.Context) error { return endpoint.CacheMDS(p.path(cacheFile), mds) }, nil, "look for the MDS at %s", strings.Join(mds, ", "))
	for _, path := range append(slices.Sorted(maps.Keys(lists)), p.path(profileFile)) {
		file, err := readGatewaySettings(path)
		if err != nil {
			return err
		}
		changes := file.movedValues(old, address)
		if key := lists[path]; key != "" {
			changes[key] = mds
		}
		text, err := file.with(changes)
		if err != nil {
			return err
		}
		if what := "update " + path; text != file.text {
			if address != old {
				what = fmt.Sprintf("replace %s by %s in %s", old, address, path)
			}
			p.add(func(context.Context) error { return writeText(path, text) }, nil, "%s", what)
		}
	}
	return nil
}

// moved returns HOST, HOST:PORT or tcp:HOST:PORT with the new host, if it has the old one.
func moved(value, old, host string) string {
	bare := strings.TrimPrefix(value, "tcp:")
	if has, port, err := net.SplitHostPort(bare); err == nil && has == old {
		return strings.TrimSuffix(value, bare) + net.JoinHostPort(host, port)
	} else if value == old {
		return host
	}
	return value
}

// movedValues returns the new values of the settings that name this machine by its old address.
func (g gatewaySettings) movedValues(old, host string) map[string]any {
	changes := map[string]any{}
	for key, value := range g.values {
		if !strings.HasSuffix(key, "listen") && !strings.HasPrefix(key, "advertise") && key != "address" && key != "tls_names" {
			continue
		}
		before := strings.Split(g.get(key), ",")
		after := make([]string, len(before))
		for i := range before {
			after[i] = moved(before[i], old, host)
		}
		if _, isList := value.([]any); isList && !slices.Equal(before, after) {
			changes[key] = after
		} else if !slices.Equal(before, after) {
			changes[key] = strings.Join(after, ",")
		}
	}
	return changes
}
