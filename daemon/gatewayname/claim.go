package gatewayname

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/roster"
)

const (
	// heardWithin is the longest silence of a gateway that runs.
	heardWithin = roster.Every + 2*time.Second
	// inFlight is how long after a gateway's exit its last announcement may still arrive.
	inFlight    = 500 * time.Millisecond
	listenEvery = 250 * time.Millisecond
	putTimeout  = 3 * time.Second
	watchEvery  = 10 * time.Second
)

// Cluster is what a gateway asks about its name.
type Cluster struct {
	Records backend.RecordStore
	// Gateways is roster.List.
	Gateways func(context.Context) ([]roster.Gateway, error)
	// Address is this machine's address on the route to the MDS, "" if that is unknown.
	Address string
}

// record says who has last claimed a name.
type record struct {
	Format  int    `json:"format"`
	Token   string `json:"token"`
	Address string `json:"address"`
}

func (n *Name) key() string { return fmt.Sprintf("gateway-name/%.16x", sha256.Sum256([]byte(n.Owner))) }

// holder returns the record of the name, with version 0 if there is none. A record that cannot be decoded is returned
// empty, so it matches no gateway.
func (n *Name) holder(ctx context.Context) (r record, version uint64, err error) {
	stored, err := n.opts.Cluster.Records.Record(ctx, n.key())
	if errors.Is(err, backend.ErrNotFound) {
		return r, 0, nil
	}
	if err == nil && (json.Unmarshal(stored.Data, &r) != nil || r.Format != format) {
		r = record{}
	}
	return r, stored.Version, err
}

func (n *Name) put(ctx context.Context, token string, version uint64) error {
	data, _ := json.Marshal(record{format, token, n.opts.Cluster.Address}) // it has only strings and a number
	ctx, cancel := context.WithTimeout(ctx, putTimeout)
	defer cancel()
	_, err := n.opts.Cluster.Records.PutRecord(ctx, n.key(), data, version)
	return err
}

// claim takes the name, unless it is another gateway's.
func (n *Name) claim(ctx context.Context, gone absence) (free bool, err error) {
	c := n.opts.Cluster
	r, version, err := n.holder(ctx)
	if err != nil && !gone.certain {
		return false, err
	} else if err != nil { // devices may be waiting, and Watch looks again
		return true, nil
	}
	ours := slices.Contains(n.tokens, r.Token)
	switch {
	case ours && gone.certain && gone.onSocket && r.Address == c.Address:
		return true, nil // a restart writes nothing
	case version != 0 && !ours && (r.Address != c.Address || c.Address == ""):
		return false, nil
	case version != 0 && !ours:
		gone = absence{} // another start has claimed the name since the files were written
	}
	if !gone.certain {
		if heard, err := n.isAnnounced(ctx, gone.atLeast); heard || err != nil {
			return false, err
		}
	}
	if err = n.put(ctx, n.newToken(), version); errors.Is(err, backend.ErrConflict) {
		return false, nil
	} else if err != nil { // metadata that are full must not keep volumes from being served, and Watch tries again
		n.opts.Log.Warn("the gateway's name is not noted in the cluster yet", "error", err)
	}
	return true, nil
}

// isAnnounced reports whether a running gateway has the name. silent is the least time for which the predecessor has
// been gone. It waits until either a later announcement appears, or the last one is too old to be from a running
// gateway.
func (n *Name) isAnnounced(ctx context.Context, silent time.Duration) (bool, error) {
	for began := time.Now(); ; {
		asked := time.Since(began)
		g, listed, err := n.announced(ctx)
		switch {
		case err != nil:
			if !waits.Sleep(ctx, listenEvery) {
				return false, fmt.Errorf("ask whether another gateway has this one's name: %w", err)
			}
		case !listed || g.Age > heardWithin:
			return false, ctx.Err()
		case g.Age+inFlight < silent+asked:
			return true, nil
		case !waits.Sleep(ctx, listenEvery):
			return false, ctx.Err()
		}
	}
}

// announced returns the last announcement of the name, if that gateway is listed as online.
func (n *Name) announced(ctx context.Context) (roster.Gateway, bool, error) {
	all, err := n.opts.Cluster.Gateways(ctx)
	if i := slices.IndexFunc(all, func(g roster.Gateway) bool { return g.Owner == n.Owner && g.State == roster.Online }); i >= 0 {
		return all[i], true, nil
	}
	return roster.Gateway{}, false, err
}

// errNameTaken means that another gateway has claimed the name. That is possible only while no MDS receives this gateway's
// announcements.
var errNameTaken = fmt.Errorf("%w: another gateway has taken this one's name, because of an equal host name or a cloned disk: start this one again, and it takes a new name", backend.ErrBusy)

// Watch returns errNameTaken if another gateway runs under the name and owns its record. started is the start time that this
// gateway announces. Watch returns nil when ctx ends.
func (n *Name) Watch(ctx context.Context, started time.Time) error {
	for range waits.Ticks(ctx, watchEvery) {
		r, version, err := n.holder(ctx)
		if err == nil && version == 0 { // the metadata were restored, or could not be written
			_ = n.put(ctx, n.newToken(), 0)
		}
		if err != nil || version == 0 || slices.Contains(n.tokens, r.Token) {
			continue
		}
		// The list shows only the latest announcement of the two gateways, so watch it for a whole interval.
		for end := time.Now().Add(roster.Every); time.Now().Before(end) && waits.Sleep(ctx, listenEvery); {
			if g, listed, _ := n.announced(ctx); listed && g.StartedAt != started.UTC().Format(time.RFC3339) {
				return errNameTaken
			}
		}
	}
	return nil
}
