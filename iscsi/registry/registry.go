package registry

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
)

// defaultPoll is how often a Registry looks for what others have changed.
const defaultPoll = 2 * time.Second

// Meta is what a Registry needs of backend.Meta.
type Meta interface {
	Volume(ctx context.Context, name string) (backend.VolumeInfo, error)
	Record(ctx context.Context, key string) (backend.Record, error)
	RecordChanges(ctx context.Context, prefix string, mark uint64) ([]backend.Record, uint64, error)
	PutRecord(ctx context.Context, key string, data []byte, version uint64) (uint64, error)
	DeleteRecord(ctx context.Context, key string, version uint64) error
}

// Options configures a Registry. The zero value is valid.
type Options struct {
	// Poll is defaultPoll by default.
	Poll time.Duration
	// Logger is slog.Default() by default.
	Logger *slog.Logger
	// NeedProof refuses changes after which a client could get units by claiming another's name.
	NeedProof bool
}

// Login has the CHAP users for discovery sessions.
type Login struct {
	// Users may discover. Without any, no CHAP is required.
	Users []Credential
	// Mutual is the credential with which the target authenticates itself, or nil.
	Mutual *Credential
}

// Registry has the targets of a cluster.
type Registry struct {
	meta Meta
	log  *slog.Logger
	// needProof is that of the Options.
	needProof bool
	// watch calls apply and health.
	watch *records.Watcher

	targetCache targetCache
	// warnings has the limits that are near and the names that are unproven, by the key of their record.
	warnings sync.Map
	sessions atomic.Pointer[Sessions]

	mu       sync.Mutex
	watchers map[int]func(names []string) // guarded by mu
	watcher  int                          // guarded by mu: the last one's number
}

// New returns a Registry, which starts its first Refresh at once. Until that is over it has no
// targets. Close it before the metadata.
func New(meta Meta, o Options) *Registry {
	r := &Registry{meta: meta, log: cmp.Or(o.Logger, slog.Default()), needProof: o.NeedProof, watchers: make(map[int]func([]string))}
	r.watch = records.WatchChanges(records.FeedOf(meta), keyPrefix, cmp.Or(o.Poll, defaultPoll), r.apply, r.health)
	return r
}

// Close ends the polling. The targets stay readable.
func (r *Registry) Close() error {
	r.watch.Close()
	return nil
}

// Target returns a target by its name in the form of ParseName. It does no
// IO.
func (r *Registry) Target(name string) (*Target, bool) { return r.targetCache.target(name) }

// Targets returns all targets by name. It does no IO. The slice is the caller's.
func (r *Registry) Targets() []*Target { return r.targetCache.all() }

// DiscoveryLogin returns the CHAP users for discovery sessions. It does no IO.
func (r *Registry) DiscoveryLogin() Login { return r.targetCache.discovery() }

// OnChange registers fn, which is called with the names of targets that were created, changed
// or removed here or at another gateway, once Target and Targets show it. There is one call at
// a time. fn must return soon, and must neither change the Registry nor call cancel. After
// cancel has returned fn is not called any more.
func (r *Registry) OnChange(fn func(names []string)) (cancel func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.watcher++
	number := r.watcher
	r.watchers[number] = fn
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.watchers, number)
	}
}

// Refresh loads the records that have changed. After an error the targets are as before. A
// record that cannot be decoded is no error: it is logged, and its target does not exist.
func (r *Registry) Refresh(ctx context.Context) error {
	if err := r.watch.Refresh(ctx); err != nil {
		return fmt.Errorf("iSCSI targets: %w", err)
	}
	return nil
}

// apply updates the copy in memory with the changed records, and notifies the watchers.
func (r *Registry) apply(changed []backend.Record) {
	targets := map[string]*Target{}
	var login *Login
	for _, record := range changed {
		var err error
		name, isTarget := strings.CutPrefix(record.Key, targetPrefix)
		if !isTarget {
			name, isTarget = strings.CutPrefix(record.Key, subsystemPrefix)
		}
		switch {
		case isTarget && record.Version == 0:
			targets[name] = nil
		case isTarget:
			targets[name], err = decodeTarget(record.Key, record.Data)
		case record.Key != discoveryKey: // another record of this front end
		case record.Version == 0:
			login = &Login{}
		default:
			login = &Login{}
			if *login, err = decodeDiscovery(record.Data); err != nil {
				*login = nobody
			}
		}
		if err != nil {
			r.log.Error("an iSCSI record is not served", "error", err)
		}
		if isTarget {
			r.noteLimits(record, "target "+name, targets[name])
		} else if record.Key == discoveryKey {
			r.noteLimits(record, "iSCSI discovery", &Target{Users: login.Users})
		}
	}
	if names := r.targetCache.update(targets, login); len(names) > 0 {
		r.notify(names)
	}
}

// health logs that the records cannot be read, or can be read again.
func (r *Registry) health(err error) {
	if err != nil {
		r.log.Log(context.Background(), r.weight(slog.LevelWarn), "iSCSI targets cannot be read from the metadata: they stay as they were", "error", err)
	} else {
		r.log.Log(context.Background(), r.weight(slog.LevelInfo), "iSCSI targets can be read from the metadata again")
	}
}

// weight lowers the level of a log line while no targets are known.
func (r *Registry) weight(level slog.Level) slog.Level {
	if r.targetCache.knownEmpty() {
		return slog.LevelDebug
	}
	return level
}

// nobody is a Login that refuses everybody: CHAP fails for a user without a secret.
var nobody = Login{Users: []Credential{{}}}

func (r *Registry) notify(names []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, n := range slices.Sorted(maps.Keys(r.watchers)) {
		r.watchers[n](slices.Clone(names))
	}
}

// lookAgain bounds the refresh after a change.
const lookAgain = 2 * time.Second

// changed refreshes the copy in memory after a change. If that fails, the next poll catches up.
func (r *Registry) changed(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lookAgain)
	defer cancel()
	if err := r.Refresh(ctx); err != nil {
		r.log.Debug("look at a change that was just made", "error", err)
	}
}
