package access

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
)

const (
	// pollEvery is how often Rules look for what others have changed.
	pollEvery = 2 * time.Second
	// lookAgain bounds a look at the metadata that somebody waits for.
	lookAgain = 2 * time.Second
)

// Meta is what Rules need of backend.Meta.
type Meta interface {
	Record(ctx context.Context, key string) (backend.Record, error)
	RecordChanges(ctx context.Context, prefix string, mark uint64) ([]backend.Record, uint64, error)
	PutRecord(ctx context.Context, key string, data []byte, version uint64) (uint64, error)
	DeleteRecord(ctx context.Context, key string, version uint64) error
}

// Rules are those of a cluster.
type Rules struct {
	meta     Meta
	log      *slog.Logger
	verbatim bool // see NewVerbatim
	watch    *records.Watcher

	mu sync.RWMutex // guards the maps
	// clients has the rules of each. Such a list is replaced, never changed.
	clients map[string][]Rule
	// warnings has the limits that are near, by client.
	warnings map[string][]string
}

// New returns the rules, which it starts to read at once. Close it before the metadata.
func New(meta Meta, log *slog.Logger) *Rules { return start(meta, log, false) }

// NewVerbatim is New for a store without snapshots, whose names may have any character. There a rule for the
// volume "a" does not cover "a@b", which is another volume.
func NewVerbatim(meta Meta, log *slog.Logger) *Rules { return start(meta, log, true) }

func start(meta Meta, log *slog.Logger, verbatim bool) *Rules {
	r := &Rules{meta: meta, log: log, verbatim: verbatim, clients: map[string][]Rule{}, warnings: map[string][]string{}}
	r.watch = records.WatchChanges(records.FeedOf(meta), keyPrefix, pollEvery, r.apply, func(err error) {
		if err != nil {
			log.Debug("the rules for NBD clients cannot be read: they stay as they were", "error", err)
		}
	})
	return r
}

// Close ends the polling.
func (r *Rules) Close() error {
	r.watch.Close()
	return nil
}

// May says what a client may do with a volume, as far as is known here. The rule with the longest
// name counts. It does no IO.
func (r *Rules) May(client, volume string) (read, write bool) {
	r.mu.RLock()
	rules := r.clients[client]
	r.mu.RUnlock()
	rule, ok := Deciding(rules, volume)
	return ok, ok && !rule.ReadOnly
}

// Names says whether a rule of a client names this very volume, and not only a directory. It does no IO.
func (r *Rules) Names(client, volume string) bool {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return slices.ContainsFunc(r.clients[client], func(rule Rule) bool { return rule.Volume == volume })
}

// Deciding returns which of a client's rules counts for a volume.
func Deciding(rules []Rule, volume string) (found Rule, ok bool) {
	longest := -1
	for _, rule := range rules {
		if n := len(strings.TrimSuffix(rule.Volume, "/")); n > longest && rule.covers(volume) {
			found, ok, longest = rule, true, n
		}
	}
	return found, ok
}

// LookAgain is for a client that may not do what it wants: somebody may just have allowed it at
// another gateway.
func (r *Rules) LookAgain(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, lookAgain)
	defer cancel()
	_ = r.watch.Refresh(ctx)
}

// List returns all rules, by client and volume.
func (r *Rules) List(ctx context.Context) []Rule {
	r.LookAgain(ctx)
	r.mu.RLock()
	clients := maps.Clone(r.clients)
	r.mu.RUnlock()
	var all []Rule
	for _, client := range slices.Sorted(maps.Keys(clients)) {
		all = append(all, clients[client]...)
	}
	return all
}

// Allow adds a rule, or replaces the one for the same client and volume. backend.ErrInvalid.
func (r *Rules) Allow(ctx context.Context, rule Rule) error {
	rule.verbatim = r.verbatim
	rule, err := rule.check()
	if err != nil {
		return err
	}
	err = r.edit(ctx, rule.Client, func(rules []Rule) ([]Rule, error) { return with(rules, rule), nil })
	if err == nil {
		r.log.Info("NBD client allowed", "client", rule.Client, "volume", rule.Volume, "read_only", rule.ReadOnly)
	}
	return err
}

// Disallow removes a rule. backend.ErrNotFound.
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

// edit changes the rules of a client with fn, which may be called more than once.
func (r *Rules) edit(ctx context.Context, client string, fn func([]Rule) ([]Rule, error)) error {
	busy := fmt.Errorf("%w: the rules of client %s are being changed by others all the time: try again", backend.ErrBusy, client)
	_, err := records.Edit(ctx, r.meta, keyOf(client), busy, func(old backend.Record) (_ []byte, err error) {
		var rules []Rule
		if old.Version != 0 {
			rules, err = decode(old, r.verbatim)
		}
		if err == nil {
			rules, err = fn(rules)
		}
		if err != nil || len(rules) == 0 {
			return nil, err
		}
		return encode(rules)
	})
	if err == nil {
		r.LookAgain(context.WithoutCancel(ctx))
	}
	return err
}

// LimitWarnings describes the clients that are near the limit of their rules. It does no IO.
func (r *Rules) LimitWarnings() (all []string) {
	r.mu.RLock()
	defer r.mu.RUnlock()
	for _, client := range slices.Sorted(maps.Keys(r.warnings)) {
		all = append(all, r.warnings[client]...)
	}
	return all
}

// apply replaces the rules of the clients whose records have changed.
func (r *Rules) apply(changed []backend.Record) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, record := range changed {
		client := clientOf(record.Key)
		delete(r.clients, client)
		delete(r.warnings, client)
		if record.Version == 0 {
			continue
		}
		rules, err := decode(record, r.verbatim)
		if err != nil {
			r.log.Error("the rules of an NBD client do not count", "error", err)
			continue
		}
		r.clients[client] = rules
		if near := backend.LimitWarning("NBD client "+client, len(record.Data), backend.MaxRecordData, "bytes of access rules", fewerRules); near != nil {
			r.warnings[client] = near
		}
	}
}
