package clusterwatch

import (
	"context"
	"crypto/x509"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/await"
	"github.com/opencurve/curve-nbd/backend/identity"
	"github.com/opencurve/curve-nbd/backend/remote"
)

const (
	membersEvery      = 2 * time.Second
	certificatesEvery = time.Minute
)

// followMembers asks the MDS about themselves until ctx ends.
func (w *Watcher) followMembers(ctx context.Context) {
	defer w.members.Store(nil)
	meta, err := remote.DialMeta(w.Addresses(), remote.MetaOptions{Dialer: w.Links.Dial(identity.MDS)})
	if err != nil {
		return // only without a valid address; the other metrics remain
	}
	defer meta.Close()
	for range await.NowAndTicks(ctx, membersEvery) {
		if members, err := meta.MDS(ctx); err == nil && ctx.Err() == nil {
			w.members.Store(&members)
		}
	}
}

// certificate is the last one that a server has shown, nil for none.
type certificate struct {
	shown *x509.Certificate
	asked time.Time
	pid   int
}

func (c certificate) state(now time.Time) string {
	switch {
	case c.shown == nil:
		return "unknown"
	case now.After(c.shown.NotAfter):
		return "expired"
	case identity.Expiry(c.shown, now) != "":
		return "expiring"
	}
	return "valid"
}

// followCertificates makes new connections until ctx ends, because old ones outlive their certificates.
func (w *Watcher) followCertificates(ctx context.Context) {
	defer w.certificates.Store(nil)
	for range await.NowAndTicks(ctx, lookEvery) {
		status, old, next := valueOf(&w.status), valueOf(&w.certificates), map[string]certificate{}
		ask := func(role identity.Role, id, address string, pid int, alive bool) {
			c := old[id]
			if alive && (pid != c.pid || time.Since(c.asked) > certificatesEvery) {
				ctx, cancel := context.WithTimeout(ctx, backend.CheckTimeout)
				defer cancel()
				c.asked, c.pid = time.Now(), pid
				if shown := w.Links.Shown(ctx, role, address); shown != nil {
					c.shown = shown
				}
			}
			next[id] = c
		}
		for _, m := range status.MDS {
			ask(identity.MDS, m.ID, m.Address, m.PID, m.State != down)
		}
		for _, c := range status.Chunkservers {
			if c.State != string(backend.ServerRetired) {
				ask(identity.Chunkserver, c.ID, c.Address, c.PID, !c.Silent && c.FreeBytes+c.UsedBytes > 0)
			}
		}
		w.certificates.Store(&next)
	}
}
