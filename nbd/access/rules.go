package access

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	// pollEvery is how often Rules look for what others have changed.
	pollEvery = 2 * time.Second
	// refresh bounds a read of the metadata for which a client or a command waits.
	lookAgain = 2 * time.Second
	// firstLook bounds how long New delays the start of a gateway.
	firstLook = time.Second
	// bindTimeout bounds the second write of a change, which goes on when the command is interrupted.
	bindTimeout = 10 * time.Second
	// watched is the common prefix of the keys of rules, bindings and successors.
	watched = "nbd/"
)

// Meta is what Rules need of backend.Meta.
type Meta interface {
	Volume(ctx context.Context, name string) (backend.VolumeInfo, error)
	Record(ctx context.Context, key string) (backend.Record, error)
	RecordChanges(ctx context.Context, prefix string, mark uint64) ([]backend.Record, uint64, error)
	PutRecord(ctx context.Context, key string, data []byte, version uint64) (uint64, error)
	DeleteRecord(ctx context.Context, key string, version uint64) error
}

// NamesOf returns the present names of the given volumes. It leaves out those that were removed.
type NamesOf func(context.Context, []backend.VolumeID) (map[backend.VolumeID]string, error)

// Rules is a gateway's copy of the access rules of its cluster. It is safe for concurrent use.
type Rules struct {
	meta     Meta
	namesOf  NamesOf
	log      *slog.Logger
	verbatim bool // see NewVerbatim
	watch    *records.Watcher
	stop     context.CancelFunc
	binding  sync.WaitGroup

	mu         sync.RWMutex // guards the maps
	clients    map[string]client
	successors records.Successors
}

// client has the two records of a client, and the rules decoded from them. The slice is replaced, never changed.
type client struct {
	listed, bound backend.Record
	rules         []Rule
}

// New returns the rules, which it starts to read at once. Close it before the metadata.
func New(meta Meta, namesOf NamesOf, log *slog.Logger) *Rules {
	return start(meta, namesOf, log, false)
}

// NewVerbatim is New for a store without snapshots, whose names may have any character. There a rule for the
// volume "a" does not cover "a@b", which is another volume.
func NewVerbatim(meta Meta, namesOf NamesOf, log *slog.Logger) *Rules {
	return start(meta, namesOf, log, true)
}

func start(meta Meta, namesOf NamesOf, log *slog.Logger, verbatim bool) *Rules {
	ctx, stop := context.WithCancel(context.Background())
	r := &Rules{meta: meta, namesOf: namesOf, log: log, verbatim: verbatim, stop: stop, clients: map[string]client{}, successors: records.Successors{}}
	r.watch = records.WatchChanges(records.FeedOf(meta), watched, pollEvery, r.apply, func(err error) {
		if err != nil {
			log.Debug("the rules for NBD clients cannot be read: they stay as they were", "error", err)
		}
	})
	// After an upgrade, the rules are bound before a command can give a name to another volume.
	first, cancel := context.WithTimeout(ctx, firstLook)
	defer cancel()
	r.refresh(first)
	r.bindUnbound(first)
	r.binding.Go(func() {
		for range waits.NowAndTicks(ctx, pollEvery) {
			r.bindUnbound(ctx)
		}
	})
	return r
}

// Close ends the polling.
func (r *Rules) Close() error {
	r.stop()
	r.binding.Wait()
	r.watch.Close()
	return nil
}

// May says what a client may do with the volume or snapshot that has this name and id, as far as is known here. With the
// id 0, it goes by the name alone. It does no IO.
func (r *Rules) May(client, volume string, id backend.VolumeID) (read, write bool) {
	rule, ok := r.deciding(client, volume, id)
	return ok, ok && !rule.ReadOnly
}

// Check is May for a client that connects. Before it refuses, it reads the metadata again, because another gateway may
// just have added a rule or rolled the volume back. A rule that cannot be bound allows nothing.
func (r *Rules) Check(ctx context.Context, client, volume string, id backend.VolumeID) (read, write bool) {
	rule, ok := r.deciding(client, volume, id)
	byName, _ := r.deciding(client, volume, 0)
	if !ok || rule.isDir() && rule != byName {
		r.refresh(ctx)
		rule, ok = r.deciding(client, volume, id)
	}
	if ok && rule.isUnbound() {
		binding, cancel := context.WithTimeout(ctx, lookAgain)
		defer cancel()
		_ = r.bind(binding, client) // the rule then stays loose
		r.refresh(ctx)
		rule, ok = r.deciding(client, volume, id)
	}
	ok = ok && !rule.isUnbound()
	return ok, ok && !rule.ReadOnly
}

// deciding returns the rule that applies to a volume. Bound rules match by id, and all others by name.
func (r *Rules) deciding(client, volume string, id backend.VolumeID) (Rule, bool) {
	id, _ = id.Split()
	r.mu.RLock()
	defer r.mu.RUnlock()
	return longest(r.clients[client].rules, func(rule Rule) bool {
		if rule.bound && id != 0 {
			return r.successors.Latest(rule.id) == id
		}
		return rule.covers(volume)
	})
}

// Deciding returns which of a client's rules, as List has them, counts for a volume.
func Deciding(rules []Rule, volume string) (found Rule, ok bool) {
	return longest(rules, func(rule Rule) bool { return rule.covers(volume) })
}

// longest returns the most specific rule that fits: one for the volume itself, or else for the deepest directory. Of
// two rules for one volume, the read-only one wins.
func longest(rules []Rule, fits func(Rule) bool) (found Rule, ok bool) {
	best := 0
	for _, rule := range rules {
		rank := len(rule.Volume)
		if !rule.isDir() && rule.ReadOnly {
			rank = maxVolume + 2
		} else if !rule.isDir() {
			rank = maxVolume + 1
		}
		if rank > best && !rule.Create && !rule.Removed && fits(rule) {
			found, ok, best = rule, true, rank
		}
	}
	return found, ok
}

// MayCreate says whether a client may create a volume of that name.
func (r *Rules) MayCreate(ctx context.Context, client, volume string) bool {
	r.refresh(ctx)
	r.mu.RLock()
	defer r.mu.RUnlock()
	return slices.ContainsFunc(r.clients[client].rules, func(rule Rule) bool { return rule.Create && rule.Volume == volume })
}

// Created turns the right to create a volume into a rule for the volume that the client has created.
func (r *Rules) Created(ctx context.Context, client, volume string, id backend.VolumeID) error {
	err := r.bind(ctx, client, Rule{Volume: volume, id: id, bound: true})
	r.refresh(ctx)
	return err
}

// refresh refreshes the rules without waiting for the next poll. After an error the old ones stay.
func (r *Rules) refresh(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, lookAgain)
	defer cancel()
	_ = r.watch.Refresh(ctx)
}

// List returns all rules, by client and volume. If the metadata do not answer, a volume has the name under which it
// was allowed.
func (r *Rules) List(ctx context.Context) []Rule {
	r.refresh(ctx)
	var all []Rule
	r.mu.RLock()
	for _, c := range r.clients {
		all = append(all, c.rules...)
	}
	r.mu.RUnlock()
	ctx, cancel := context.WithTimeout(ctx, lookAgain)
	defer cancel()
	all, _ = r.asNamedNow(ctx, all)
	slices.SortStableFunc(all, func(a, b Rule) int { return cmp.Or(cmp.Compare(a.Client, b.Client), cmp.Compare(a.Volume, b.Volume)) })
	return all
}

// Allow adds a rule, or replaces the one for the same client and volume. It returns backend.ErrInvalid for a bad rule,
// and backend.ErrNotFound if there is no such volume. With Create, it returns backend.ErrExists if there is one.
func (r *Rules) Allow(ctx context.Context, rule Rule) error {
	rule.verbatim = r.verbatim
	rule, err := rule.check()
	if err == nil && !rule.isDir() {
		rule.id, err = r.idOf(ctx, rule.Volume)
	}
	rule.bound = rule.id != 0
	switch {
	case err != nil:
		return err
	case rule.Create && rule.bound:
		return fmt.Errorf("%w: volume %q: leave out --create to allow that volume", backend.ErrExists, rule.Volume)
	case rule.isUnbound():
		return fmt.Errorf("%w: volume %q: create it first, or give --create if the client is a mirror that is to create it", backend.ErrNotFound, rule.Volume)
	}
	err = r.edit(ctx, rule.Client, func(rules []Rule) ([]Rule, error) { return with(rules, rule), nil })
	if err == nil {
		r.log.Info("NBD client allowed", "client", rule.Client, "volume", rule.Volume, "read_only", rule.ReadOnly, "create", rule.Create)
	}
	return err
}

// Disallow removes a rule, or returns backend.ErrNotFound.
func (r *Rules) Disallow(ctx context.Context, client, volume string) error {
	rule, err := Rule{Client: client, Volume: volume, verbatim: r.verbatim}.check()
	if err != nil {
		return err
	}
	err = r.edit(ctx, client, func(rules []Rule) ([]Rule, error) {
		left := without(rules, rule.Volume)
		if len(left) == len(rules) {
			return nil, fmt.Errorf("%w: client %s has no rule for %s", backend.ErrNotFound, client, rule.Volume)
		}
		return left, nil
	})
	if err == nil {
		r.log.Info("NBD client allowed no more", "client", client, "volume", rule.Volume)
	}
	return err
}

func errBusy(client string) error {
	return fmt.Errorf("%w: the rules of client %s are being changed by others all the time: try again", backend.ErrBusy, client)
}

// edit changes the rules of a client with fn, which may be called more than once.
func (r *Rules) edit(ctx context.Context, client string, fn func([]Rule) ([]Rule, error)) error {
	var changed []Rule
	r.refresh(ctx) // for the successors
	_, err := records.Edit(ctx, r.meta, keyOf(keyPrefix, client), errBusy(client), func(old backend.Record) ([]byte, error) {
		bound, err := r.recordOrNone(ctx, keyOf(bindingPrefix, client))
		if err != nil {
			return nil, err
		}
		before, err := decodeBound(old, bound, r.verbatim)
		if err != nil {
			return nil, err
		}
		rules, err := fn(r.renamed(ctx, before))
		changed = slices.DeleteFunc(slices.Clone(rules), func(rule Rule) bool { return slices.Contains(before, rule) })
		if err != nil || len(rules) == 0 {
			return nil, err
		}
		return encode(rules)
	})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), bindTimeout)
	defer cancel()
	err = r.bind(ctx, client, changed...)
	r.refresh(ctx)
	return err
}

// renamed returns the rules under the present names of their volumes, with one rule for each name. The rule of a
// removed volume loses against any other. If volumes cannot be looked up, the old names stay, so that a rule can still
// be withdrawn.
func (r *Rules) renamed(ctx context.Context, rules []Rule) []Rule {
	ctx, cancel := context.WithTimeout(ctx, lookAgain)
	defer cancel()
	rules, _ = r.asNamedNow(ctx, rules)
	rank := func(rule Rule) int { // of the rules for one name, the lowest stays
		switch {
		case rule.Removed || rule.Create:
			return 2
		case rule.ReadOnly:
			return 0
		}
		return 1
	}
	slices.SortFunc(rules, func(a, b Rule) int { return cmp.Or(cmp.Compare(a.Volume, b.Volume), rank(a)-rank(b)) })
	rules = slices.CompactFunc(rules, func(a, b Rule) bool { return a.Volume == b.Volume })
	for i := range rules {
		rules[i].Removed = false
	}
	return rules
}

// LimitWarnings describes the clients that are near the limit of their rules. It does no IO.
func (r *Rules) LimitWarnings() (all []string) {
	r.mu.RLock()
	defer r.mu.RUnlock()
	for name, c := range r.clients {
		all = append(all, backend.LimitWarning("NBD client "+name, len(c.listed.Data), backend.MaxRecordData, "bytes of access rules", fewerRules)...)
	}
	slices.Sort(all)
	return all
}

// apply merges changed records into the copy.
func (r *Rules) apply(changed []backend.Record) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, record := range changed {
		switch {
		case strings.HasPrefix(record.Key, records.SuccessorPrefix):
			r.successors.Apply(record)
		case strings.HasPrefix(record.Key, keyPrefix):
			name := clientOf(keyPrefix, record.Key)
			r.putLocked(name, record, r.clients[name].bound)
		case strings.HasPrefix(record.Key, bindingPrefix):
			name := clientOf(bindingPrefix, record.Key)
			r.putLocked(name, r.clients[name].listed, record)
		}
	}
}

func (r *Rules) putLocked(name string, listed, bound backend.Record) {
	rules, err := decodeBound(listed, bound, r.verbatim)
	if err != nil {
		r.log.Error("the rules of an NBD client do not count", "error", err)
	}
	r.clients[name] = client{listed, bound, rules}
	if listed.Version == 0 && bound.Version == 0 {
		delete(r.clients, name)
	}
}
