package daemon

import (
	"context"
	"time"

	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/operate/roster"
	"github.com/opencurve/curve-nbd/pki"
)

// announceToMDS keeps the gateway in `gateway list` until ctx ends.
func (p *gatewayParts) announceToMDS(ctx context.Context, meta *remote.Meta, at site.Site, started time.Time) {
	a := &pb.Announcement{Owner: []byte(p.config.Store.Owner), Host: []byte(pki.HostName()), Version: p.config.Version, StartedAtNs: started.UnixNano()}
	a.Site = at.Encode()
	for range waits.NowAndTicks(ctx, roster.Every) {
		a.OpenVolumes = uint32(len(p.gw.Status().Exports))
		roster.Announce(ctx, p.store.Links, meta.Addresses(), a)
	}
	if p.successor.Asked() { // devices are waiting, and the successor has the same name
		return
	}
	farewell, cancel := context.WithTimeout(context.WithoutCancel(ctx), timing.Of(meta).Gateway().Glance)
	defer cancel()
	a.OpenVolumes, a.Stopped = 0, true
	roster.Announce(farewell, p.store.Links, meta.Addresses(), a)
}

// cacheMDS keeps the file MDSCache up to date until ctx ends.
func (c *GatewayConfig) cacheMDS(ctx context.Context, meta *remote.Meta) {
	say := rate.Sometimes{Interval: time.Hour}
	for range waits.NowAndTicks(ctx, roster.Every) {
		addresses, err := admin.MDSAddresses(ctx, meta)
		if err != nil || len(addresses) == 0 {
			continue
		}
		if err := endpoint.CacheMDS(c.MDSCache, addresses); err != nil {
			say.Do(func() { c.Log.Warn("cannot write --mds-cache", "error", err) })
		}
	}
}
