package daemon

import "github.com/opencurve/curve-nbd/iscsi/target"

// watchLimits has the gateway's status warn of the limits of its front ends. iscsi may be nil.
func (p *gatewayParts) watchLimits(targets *targets, access permissions, iscsi *target.Server) {
	p.gw.WatchLimits(targets.registry.LimitWarnings)
	p.gw.WatchLimits(access.rules.LimitWarnings)
	p.gw.WatchLimits(p.nbd.LimitWarnings)
	if iscsi != nil {
		p.gw.WatchLimits(iscsi.LimitWarnings)
	}
}
