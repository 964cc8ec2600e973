package daemon

import (
	"cmp"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/nbd"
	"github.com/opencurve/curve-nbd/operate/events"
	"github.com/opencurve/curve-nbd/operate/store"
)

// takeoverEvent returns the event for a volume that has passed from one owner to another.
func takeoverEvent(volume, from, to string) events.Event {
	return events.Event{At: time.Now(), Source: events.System, Who: "cluster", Action: "takeover", Subject: volume, Detail: fmt.Sprintf("from %s to %s", from, to)}
}

// purgeEvent says that the time of a volume in the recycle bin is over.
func purgeEvent(v backend.VolumeInfo) events.Event {
	detail := fmt.Sprintf("expired, id %d, removed at %s", uint64(v.ID), v.RecycledAt.UTC().Format(time.RFC3339))
	return events.Event{Source: events.System, Who: "recycle bin", Action: events.VolumePurged, Subject: v.Name, Detail: detail, VolumeID: v.ID}
}

// mirroredEvent says that another site has created the secondary of a mirror.
func mirroredEvent(by nbd.MirrorPeer, v backend.VolumeSpec) events.Event {
	client, address := by.Who()
	detail := fmt.Sprintf("size %d, as the secondary of a mirror", v.Size)
	return events.Event{Source: events.Person, Who: cmp.Or(client, "mirror"), From: address, Action: "volume create", Subject: v.Name, Detail: detail}
}

// recordRefusedClient is for nbd.Options.Refused.
func (p *gatewayParts) recordRefusedClient(client, remote, volume string) {
	p.events.AddRefusal("NBD", events.Event{Who: client, From: remote, Subject: volume}, "no rule of `volume allow` lets this client use the volume")
}

// recordLosses returns the settings of a store with hooks that record its purges, takeovers and new checksums. The purge begins while
// the store is still being opened, and the writer keeps its events until it runs.
func recordLosses(c store.Config, journal *events.Writer) store.Config {
	c.Expired = func(v backend.VolumeInfo) { journal.Add(purgeEvent(v)) }
	c.Recomputed = func(volume, blocks string) {
		journal.Add(events.Event{Source: events.System, Who: "gateway", Action: "checksums recomputed", Subject: volume, Detail: blocks})
	}
	if c.CurveBS != nil {
		c.CurveBS = new(*c.CurveBS)
		c.CurveBS.TakenOver = func(volume, from, to string) { go journal.Add(takeoverEvent(volume, from, to)) }
	}
	return c
}
