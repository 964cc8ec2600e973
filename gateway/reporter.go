package gateway

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// attachmentReporter lists the attachments of a gateway by volume, and keeps the registry of the MDS informed. Its goroutine sends a
// change at once and everything once a second, until the last withdrawal has arrived. IO never depends on it.
type attachmentReporter struct {
	times   func() timing.Gateway
	gateway string
	// registry is nil where no other gateway can learn of the attachments.
	registry attach.Registry
	// silent says that the MDS is known to be away, so that no client should wait for it.
	silent  func() bool
	process uint64
	life    context.Context
	stop    context.CancelFunc
	wake    chan struct{}
	sender  sync.WaitGroup

	mu      sync.Mutex // guards all below, and the entries
	entries map[backend.VolumeID][]*reportedAttachment
	// unsent has the sequence number of each volume's last change, until the MDS has it.
	unsent   map[backend.VolumeID]uint64
	sequence uint64
	sending  bool
}

// reportedAttachment is one attachment in the roll.
type reportedAttachment struct {
	reporter *attachmentReporter
	volume   backend.VolumeID
	client   attach.Client
	// size returns the size that the attachment goes by, and is nil if it needs none.
	size func() int64
	// expires is zero until the client is left to the gateway's successor.
	expires time.Time
}

// keptFor is how long a client that is left to a successor is still reported, if this gateway lives that long.
const keptFor = 5 * renewEvery

func newAttachmentReporter(g *Gateway) *attachmentReporter {
	l := &attachmentReporter{
		times: g.times, gateway: g.opts.Owner, process: rand.Uint64(), silent: func() bool { return g.metaWatch.silentFor() > 0 }, wake: make(chan struct{}, 1),
		entries: map[backend.VolumeID][]*reportedAttachment{}, unsent: map[backend.VolumeID]uint64{},
	}
	l.life, l.stop = context.WithCancel(context.Background())
	if g.opts.CurveBS != nil {
		l.registry = g.opts.CurveBS.Attachments
	} else if g.traits.Replicas != nil {
		l.registry, _ = g.meta.(attach.Registry)
	}
	return l
}

func (l *attachmentReporter) add(id backend.VolumeID, c attach.Client, size func() int64) *reportedAttachment {
	en := &reportedAttachment{reporter: l, volume: id, client: c, size: size}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries[id] = append(l.entries[id], en)
	l.changedLocked(id)
	return en
}

func (en *reportedAttachment) set(c attach.Client) {
	en.reporter.mu.Lock()
	defer en.reporter.mu.Unlock()
	en.client = c
	en.reporter.changedLocked(en.volume)
}

// remove returns when the MDS knows that the volume's last client here has left, so that a command which follows at
// another gateway finds the volume free. A client that is kept for this gateway's successor still counts for a while.
func (en *reportedAttachment) remove(kept bool) {
	l := en.reporter
	l.mu.Lock()
	if kept && l.registry != nil {
		en.expires, en.size = time.Now().Add(keptFor), nil
		l.mu.Unlock()
		return
	}
	l.dropLocked(en.volume, func(other *reportedAttachment) bool { return other == en })
	last := !slices.ContainsFunc(l.entries[en.volume], func(other *reportedAttachment) bool { return other.size != nil && !other.client.State.Final() })
	l.mu.Unlock()
	if last {
		l.flush(l.life, en.volume)
	}
}

func (l *attachmentReporter) dropLocked(id backend.VolumeID, which func(*reportedAttachment) bool) {
	l.entries[id] = slices.DeleteFunc(l.entries[id], which)
	if len(l.entries[id]) == 0 {
		delete(l.entries, id)
	}
	l.changedLocked(id)
}

// changed has a volume reported soon.
func (l *attachmentReporter) changed(id backend.VolumeID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.changedLocked(id)
}

func (l *attachmentReporter) changedLocked(id backend.VolumeID) {
	if l.registry == nil || l.life.Err() != nil {
		return
	}
	l.sequence++
	l.unsent[id] = l.sequence
	waits.Wake(l.wake)
	if !l.sending {
		l.sending = true
		l.sender.Go(l.run)
	}
}

func (l *attachmentReporter) run() {
	tick := time.NewTicker(renewEvery)
	defer tick.Stop()
	for {
		everything := false
		select {
		case <-l.wake:
		case <-tick.C:
			everything = true
		case <-l.life.Done():
			return
		}
		due, idle := l.due(everything)
		if idle {
			return
		}
		for some := range slices.Chunk(due, attach.MaxReports) {
			l.send(l.life, some)
		}
	}
}

// due returns the volumes to report now. If it says that there will never be any, the goroutine must end.
func (l *attachmentReporter) due(everything bool) (ids []backend.VolumeID, idle bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if everything {
		for id := range l.entries {
			l.dropLocked(id, func(en *reportedAttachment) bool { return !en.expires.IsZero() && time.Now().After(en.expires) })
		}
	}
	l.sending = len(l.entries)+len(l.unsent) > 0
	return slices.Sorted(maps.Keys(l.unsent)), !l.sending
}

// flush waits a moment for the MDS to have the last change of a volume.
func (l *attachmentReporter) flush(ctx context.Context, id backend.VolumeID) {
	l.mu.Lock()
	_, unsent := l.unsent[id]
	l.mu.Unlock()
	if unsent && !l.silent() {
		l.send(ctx, []backend.VolumeID{id})
	}
}

func (l *attachmentReporter) send(ctx context.Context, ids []backend.VolumeID) {
	ctx, cancel := context.WithTimeout(ctx, l.times().Renew)
	defer cancel()
	reports := l.reports(ids)
	if attach.Unanswered(l.registry.ReportAttachments(ctx, reports)) { // an MDS that refuses them would do so again
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range reports {
		if l.unsent[r.Volume] <= r.Sequence {
			delete(l.unsent, r.Volume)
		}
	}
	if len(l.entries)+len(l.unsent) == 0 {
		waits.Wake(l.wake)
	}
}

// reports describes some volumes, or for nil all. Where clients must be left out, those that guard the volume stay.
func (l *attachmentReporter) reports(ids []backend.VolumeID) (all []attach.Report) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if ids == nil {
		ids = slices.Sorted(maps.Keys(l.entries))
	}
	for _, id := range ids {
		r := attach.Report{Volume: id, Gateway: l.gateway, Process: l.process, Sequence: l.sequence}
		var others []attach.Client
		for _, en := range l.entries[id] {
			c := en.client
			c.Name = printable(c.Name)
			if c.Guards {
				r.Clients = append(r.Clients, c)
			} else {
				others = append(others, c)
			}
			if en.size != nil && !c.State.Final() {
				r.Size = min(cmp.Or(r.Size, en.size()), en.size())
			}
		}
		r.Clients = append(r.Clients, others...)
		r.Clients = r.Clients[:min(len(r.Clients), attach.MaxClients)]
		all = append(all, r)
	}
	return all
}

// printable makes a name that the MDS accepts of one that a client has chosen.
func printable(name string) string {
	name = plain.ValidPrefix(name, attach.MaxClientBytes)
	return strings.Join(strings.FieldsFunc(name, unicode.IsControl), " ")
}

func (l *attachmentReporter) close() {
	l.mu.Lock()
	l.stop()
	l.mu.Unlock()
	l.sender.Wait()
}
