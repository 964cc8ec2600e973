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

// attachmentReporter lists the attachments of a gateway by volume, and reports them to the attach.Registry of the MDS.
// Its goroutine sends each change at once and everything once a second, and ends when the last withdrawal has arrived.
// IO never depends on it.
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
	// unsent has the sequence number of each volume's last change, until the MDS has received it.
	unsent   map[backend.VolumeID]uint64
	sequence uint64
	sending  bool
}

// reportedAttachment is one attachment in an attachmentReporter.
type reportedAttachment struct {
	reporter *attachmentReporter
	volume   backend.VolumeID
	client   attach.Client
	// size returns the size of the volume as the attachment knows it. It is nil if the attachment needs no size.
	size func() int64
	// expires is when the entry of a client that was left to the gateway's successor is dropped, and zero for other
	// clients.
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

// remove drops the attachment from the reports. For the volume's last client here, it waits briefly until the MDS
// knows, so that a following command at another gateway finds the volume free. With kept, the client is left to this
// gateway's successor, and is reported for keptFor longer.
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

// changed schedules a report of a volume.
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

// due returns the volumes to report now. idle means that nothing is left to report, and the goroutine must end; the
// next change starts a new one.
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

// flush sends a volume's last change to the MDS now, unless the MDS has it already or is known to be away.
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
	if attach.Unanswered(l.registry.ReportAttachments(ctx, reports)) { // only these are retried: a refusal would be repeated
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

// reports describes some volumes, or all if ids is nil. A report has at most attach.MaxClients clients, and prefers
// those that guard the volume.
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

// printable shortens and cleans a name that a client has chosen, so that the MDS accepts it.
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
