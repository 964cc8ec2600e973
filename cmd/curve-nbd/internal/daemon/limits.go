package daemon

// watchLimits has the gateway's status warn of the limits of its front ends.
func (p *gatewayParts) watchLimits(targets *targets, access permissions, portals targetServers) {
	p.gw.WatchLimits(targets.registry.LimitWarnings)
	p.gw.WatchLimits(access.rules.LimitWarnings)
	p.gw.WatchLimits(p.nbd.LimitWarnings)
	for _, s := range portals {
		p.gw.WatchLimits(s.LimitWarnings)
	}
}
