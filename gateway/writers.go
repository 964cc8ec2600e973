package gateway

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/internal/problem"
)

// An NBD client or an iSCSI or NVMe host has no stamp to show when it reconnects, so the metadata must remember that it
// has written. It is added to the volume's lists of writers before its first write, and stays there until it
// disconnects or logs out in an orderly way. Every new writer first marks the listed ones as outdated, except those
// with which it shares the volume: the clients of the same export and, for a host, the other hosts.
//
// A mark must be saved before the write that it is about. A new entry need not be: the owner caches the lists and saves
// the entry later, so that clients can connect and write while the MDS is away.

// listOf returns the name of a volume's own list, which is keyed by id and so survives renames. It cannot collide with
// the name of a volume.
func listOf(id backend.VolumeID) string { return fmt.Sprintf("\x00volume %d", uint64(id)) }

// listsOf names the lists on which a writer of a volume is entered. The volume's own list comes first, and records who
// is outdated. The lists of the volume's name and of the writer's unit keep the writer from using another volume that
// later gets this name or unit number.
func listsOf(volume string, id backend.VolumeID, unit string) []string {
	if unit == "" {
		return []string{listOf(id), volume}
	}
	return []string{listOf(id), volume, unit}
}

// judge returns an *attach.Refusal if a list bars a writer from a volume, and records the refusal as a problem.
func (g *Gateway) judge(list attach.Writers, w attach.Writer, volume string, id backend.VolumeID) error {
	entry, listed := list.Find(w)
	if !listed || !entry.Refuses(id) {
		return nil
	}
	refusal := &attach.Refusal{Writer: w, Volume: volume, Replaced: entry.Volume != id}
	if g.refused.Fail(problem.ClientOutdated, refusedKey{id, w}, refusal) {
		g.log.Warn("an outdated client is refused", "volume", volume, "client", w.Name, "reason", refusal)
	}
	return refusal
}

type refusedKey struct {
	volume backend.VolumeID
	attach.Writer
}

// refusals describes the writers that were refused recently, except for local processes that have exited.
func (g *Gateway) refusals() (all []Trouble) {
	for key, failure := range g.refused.All() {
		if key.Process.PID != 0 && !key.Process.Alive() {
			continue
		}
		r := failure.Cause
		p := problem.New(problem.ClientOutdated, problem.Volume.Named(r.Volume), "%s", r.Cause()).
			Explained("what it has cached would damage the volume, so its requests fail", r.Cure()).From(failure.Since)
		all = append(all, Trouble{Volume: r.Volume, What: r.Error(), Since: failure.Since, Problem: p})
	}
	slices.SortFunc(all, func(a, b Trouble) int { return cmp.Compare(a.What, b.What) })
	return all
}

// refuseOutdated refuses an outdated writer before anything is opened for it. If the MDS is away and the volume is open here,
// it goes by the cached lists, and may let such a writer join. The writer is checked again at its first write.
func (g *Gateway) refuseOutdated(ctx context.Context, w attach.Writer, volume string, id backend.VolumeID) error {
	if w == (attach.Writer{}) {
		return nil
	}
	e := g.lookup(volume)
	for _, name := range listsOf(volume, id, "") {
		var known attach.Writers
		if e != nil {
			known, _ = e.knownList(name)
		}
		list, err := g.readList(ctx, name, known, e != nil)
		err = cmp.Or(err, g.judge(list, w, volume, id))
		if err != nil {
			return err
		}
	}
	g.refused.OK(refusedKey{id, w})
	return nil
}

// readList reads the named list. If hasCopy is set and the MDS does not answer quickly, it returns the cached copy
// known.
func (g *Gateway) readList(ctx context.Context, name string, known attach.Writers, hasCopy bool) (attach.Writers, error) {
	if !hasCopy {
		return g.book.Read(ctx, name)
	}
	if g.metaWatch.silentFor() > 0 {
		return known, nil
	}
	ctx, cancel := context.WithTimeout(ctx, g.times().Glance)
	defer cancel()
	list, err := g.book.Read(ctx, name)
	if err != nil {
		return known, nil
	}
	return list, nil
}

func (e *export) knownList(name string) (list attach.Writers, known bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	list, known = e.lists[name]
	return list, known
}

// refreshList reads a list and caches it. The caller holds e.turn.
func (e *export) refreshList(ctx context.Context, name string) (attach.Writers, error) {
	known, hasCopy := e.knownList(name)
	list, err := e.gateway.readList(ctx, name, known, hasCopy)
	if err != nil {
		return nil, err
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.lists[name] = list
	return list, nil
}

// changeLists changes some lists of a volume's writers, and their cached copies. It waits only briefly for the MDS; the Book
// saves the change whenever the MDS answers.
func (g *Gateway) changeLists(ctx context.Context, volume string, names []string, apply func(attach.Writers) attach.Writers) {
	var outcomes []<-chan error
	for _, name := range names {
		outcomes = append(outcomes, g.book.Change(context.Background(), name, apply))
		g.changeCachedList(volume, name, apply)
	}
	if g.metaWatch.silentFor() > 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, g.times().Renew)
	defer cancel()
	for _, saved := range outcomes {
		select {
		case <-saved: // the book logs a failure, and a full disk must not lock a client out
		case <-ctx.Done():
		}
	}
}

// changeListDurably is amend for a change that must be saved before the caller goes on.
func (g *Gateway) changeListDurably(ctx context.Context, volume, name string, apply func(attach.Writers) attach.Writers) error {
	var err error
	select {
	case err = <-g.book.Change(ctx, name, apply):
	case <-ctx.Done():
	}
	err = cmp.Or(ctx.Err(), err)
	if err != nil {
		return fmt.Errorf("change the list of the writers of volume %q: %w", volume, err)
	}
	g.changeCachedList(volume, name, apply)
	return nil
}

func (g *Gateway) changeCachedList(volume, name string, apply func(attach.Writers) attach.Writers) {
	e := g.lookup(volume)
	if e == nil {
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	list, known := e.lists[name]
	if known {
		e.lists[name] = apply(list)
	}
}

// outdateListed marks the writers that match which as outdated, saves the marks, and returns the volume's new list. It
// needs the MDS only if there is a new mark.
func (e *export) outdateListed(ctx context.Context, list attach.Writers, which func(attach.Listed) bool) (attach.Writers, error) {
	next := list.Outdate(e.id, which)
	if slices.Equal(next, list) {
		return list, nil
	}
	isMarked := func(l attach.Listed) bool {
		entry, _ := next.Find(l.Writer)
		return entry.Outdated
	}
	// The volume's own list is saved last: a retry that finds the marks there does nothing, so the other list must have
	// them by then.
	for _, name := range slices.Backward(listsOf(e.name, e.id, "")) {
		err := e.gateway.changeListDurably(ctx, e.name, name, func(l attach.Writers) attach.Writers { return l.Outdate(e.id, isMarked) })
		if err != nil {
			return nil, err
		}
	}
	return next, nil
}

// judgeStamps marks the listed writers whose stamps are outdated. t is nil unless the export owns the volume.
func (e *export) judgeStamps(ctx context.Context, t *attach.OpenRecord, list attach.Writers) (attach.Writers, error) {
	outdated := func(s attach.Stamp) bool { return !t.Admits(s, false) }
	if t == nil {
		v, err := e.lookUp(ctx)
		if err == nil {
			outdated, err = e.gateway.writerHistory().Judge(ctx, v)
		}
		if err != nil {
			return nil, err
		}
	}
	return e.outdateListed(ctx, list, func(l attach.Listed) bool { return l.Stamp != 0 && outdated(l.Stamp) })
}

// judgeApplicant checks a writer against all its lists. It returns the volume's own list, and an *attach.Refusal if the
// writer is barred. t is nil unless the export owns the volume. The caller holds e.turn.
func (e *export) judgeApplicant(ctx context.Context, t *attach.OpenRecord, r attach.Applicant) (attach.Writers, error) {
	list, err := e.refreshList(ctx, listOf(e.id))
	if err == nil && e.hasStampedWriter() {
		list, err = e.judgeStamps(ctx, t, list)
	}
	err = cmp.Or(err, e.gateway.judge(list, r.Writer, e.name, e.id))
	for _, name := range listsOf(e.name, e.id, r.Unit)[1:] {
		if err == nil && r.Name != "" {
			var other attach.Writers
			other, err = e.refreshList(ctx, name)
			err = cmp.Or(err, e.gateway.judge(other, r.Writer, e.name, e.id))
		}
	}
	if err == nil {
		e.gateway.refused.OK(refusedKey{e.id, r.Writer})
	}
	return list, err
}

// registerWriter must succeed before a client's first write under an open. It refuses an outdated client, marks the other
// writers as outdated, and adds the client to the lists. r is zero for a client that keeps a stamp, and such a client
// is not added. The caller holds e.turn.
func (e *export) registerWriter(ctx context.Context, t *attach.OpenRecord, r attach.Applicant) error {
	g := e.gateway
	if r.Name != "" {
		awaitClaim(ctx, e.volume()) // the former owner may be about to outdate this very client
	} else if known, hasCopy := e.knownList(listOf(e.id)); hasCopy && len(known) == 0 {
		return nil
	}
	list, err := e.judgeApplicant(ctx, t, r)
	if err != nil {
		return err
	}
	_, listed := list.Find(r.Writer)
	if !listed { // a writer that is listed already has been sharing the volume with all unmarked ones
		_, err = e.outdateListed(ctx, list, func(l attach.Listed) bool { return !(l.Host && r.Host) && !e.isHere(l.Writer) })
	}
	entry := attach.Listed{Writer: r.Writer, Volume: e.id}
	if !r.Host {
		entry.Gateway = g.listedAs
	}
	stamp := t.Stamp()
	if err == nil && r.Name != "" && g.traits.OtherWriters && !r.Multipath { // gateways of CurveBS need not share their records
		entry.Stamp, err = stamp, t.Keep(ctx)
	}
	if err != nil {
		return err
	}
	add := func(l attach.Writers) attach.Writers {
		if r.Name != "" {
			l = l.With(entry)
		}
		return l.Restamp(e.id, stamp)
	}
	lacking := slices.DeleteFunc(listsOf(e.name, e.id, r.Unit), func(name string) bool {
		known, _ := e.knownList(name)
		return slices.Equal(add(known), known)
	})
	g.changeLists(ctx, e.name, lacking, add)
	return nil
}

// isHere says whether a writer is connected to the export.
func (e *export) isHere(w attach.Writer) bool {
	e.mu.Lock()
	attached := e.attached
	e.mu.Unlock()
	return slices.ContainsFunc(attached, func(a *attachment) bool { return a.Writer == w || w.Host && a.HasHost != nil && a.HasHost(w.Name) })
}

// hasStampedWriter reports whether the cached list has a writer that has a stamp and may still return.
func (e *export) hasStampedWriter() bool {
	list, _ := e.knownList(listOf(e.id))
	return slices.ContainsFunc(list, func(l attach.Listed) bool { return l.Stamp != 0 && !l.Refuses(e.id) })
}

// Enter implements attach.Attachment.
func (a *attachment) Enter(ctx context.Context, r attach.Applicant, writes bool) error {
	e := a.export
	writes = writes && !e.readOnly
	if writes && a.State() == attach.Standby {
		err := e.waiting.await(ctx, need{attachment: a, change: true})
		if err != nil {
			return err
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(e.life, cancel)()
	done, err := e.takeTurn(ctx)
	if err != nil {
		return err
	}
	defer done()
	t := e.presentTenure()
	switch {
	case !writes:
		_, err = e.judgeApplicant(ctx, t, r)
	case t == nil:
		err = fmt.Errorf("%w: volume %q has just been opened elsewhere", backend.ErrUnreachable, e.name)
	default:
		err = e.registerWriter(ctx, t, r)
	}
	return err
}

// Goodbye implements attach.Attachment.
func (a *attachment) Goodbye(said bool) { a.goodbye.Store(said) }

// unlistWriter takes a client off the lists if it has disconnected in an orderly way. It spares an entry that may
// belong to another client of the same name: one at another gateway or, if this attachment's state is final, one that
// is not outdated.
func (a *attachment) unlistWriter(final bool) {
	if !a.goodbye.Load() {
		return
	}
	g, name := a.export.gateway, a.export.name
	g.changeLists(context.Background(), name, listsOf(name, a.export.id, ""), func(l attach.Writers) attach.Writers {
		return l.Without(func(e attach.Listed) bool {
			return e.Writer == a.Writer && e.Gateway == g.listedAs && (e.Outdated || !final)
		})
	})
}

// Unlist takes a host that has logged out off the lists of a volume and its unit. An outdated host is removed only if
// proven is set, which means that the session dates from before the host was outdated. Unlist is for the front ends of
// this module.
func (g *Gateway) Unlist(ctx context.Context, volume string, id backend.VolumeID, r attach.Applicant, proven bool) {
	g.changeLists(ctx, volume, listsOf(volume, id, r.Unit), func(l attach.Writers) attach.Writers {
		entry, _ := l.Find(r.Writer)
		if entry.Volume != id || entry.Outdated && !proven {
			return l
		}
		return l.Without(func(e attach.Listed) bool { return e == entry })
	})
	if proven {
		g.refused.OK(refusedKey{id, r.Writer})
	}
}

// Admit removes the entries that refuse the named client, so that it counts as a new one, and reports whether there
// were any. units has the attach.Applicant.Unit of each of the volume's units. It returns ErrNotFound for an unknown
// volume.
func (g *Gateway) Admit(ctx context.Context, volume, client string, units []string) (wasRefused bool, _ error) {
	v, err := g.meta.Volume(ctx, volume)
	if err != nil {
		return false, err
	}
	refused := func(l attach.Listed) bool { return l.Name == client && l.Refuses(v.ID) }
	for _, name := range slices.Concat(listsOf(v.Name, v.ID, ""), units) {
		list, err := g.book.Read(ctx, name)
		if err == nil && slices.ContainsFunc(list, refused) {
			wasRefused = true
			if err := g.checkNotReadOnly(); err != nil {
				return false, err
			}
			err = g.changeListDurably(ctx, v.Name, name, func(l attach.Writers) attach.Writers { return l.Without(refused) })
		}
		if err != nil {
			return false, err
		}
	}
	for key := range g.refused.All() {
		if key.volume == v.ID && key.Name == client {
			g.refused.OK(key)
		}
	}
	return wasRefused, nil
}
