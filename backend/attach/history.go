package attach

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// WriterHistory decides whether a client that returns to a volume is outdated, that is, whether another writer may have
// changed what the client has cached.
//
// Nobody writes without opening the volume, and each open raises its epoch. So a client is safe while the volume's
// epoch equals its stamp. By default, any later open is assumed to have brought another writer. That rule needs nothing
// but epochs, so it holds on every backend and against gateways of every release.
//
// But many opens bring no other writer: that of the client's own gateway after a crash, that of a flatten or a move,
// and that of a client which only reads. Such an open records itself as harmless in the volume's entry. It announces
// itself there before it takes the lease and adds its epoch afterwards, so that a crash in between loses nothing.
// Before it lets a new client write, it updates the entry again (OpenRecord.Begin).
//
// A missing or damaged entry never admits an outdated client, but may fence one that is up to date. Such needless
// fencing happens after an open with --take-over, or by a gateway on CurveBS that does not share its records. On
// CurveBS it also happens if a gateway crashes just as it raises the epoch.
type WriterHistory struct {
	Records backend.RecordStore
	Traits  backend.Traits
	// Gateway is the name under which this gateway opens volumes.
	Gateway string
	// OpenTimeout is how long an open that has begun goes on after its caller has cancelled it.
	OpenTimeout time.Duration
	Log         *slog.Logger
}

// EntryKey is the key of the record with a volume's entry. The record exists only while a client that has written may
// still reconnect.
func EntryKey(id backend.VolumeID) string { return fmt.Sprint("writer/", uint64(id)) }

const (
	entryVersion  = 1
	maxEntryBytes = 16 << 10
	maxOpening    = 8
)

// entry records that no open with an epoch in (Since, Through] has let a new client write. The zero value means that
// the volume has no entry. Invariant: Since <= Through.
type entry struct {
	Version int           `json:"v"`
	Since   backend.Epoch `json:"since"`
	Through backend.Epoch `json:"through"`
	// Opening names the gateways that are about to make the next open. If one of them crashes before it can add its
	// epoch, its name on the lease shows that the open was harmless.
	Opening []string `json:"opening,omitempty"`
}

func decodeEntry(data []byte) (e entry) {
	if len(data) > maxEntryBytes || json.Unmarshal(data, &e) != nil || e.Version != entryVersion || e.Since > e.Through {
		return entry{}
	}
	return e
}

func entryAt(epoch backend.Epoch) entry {
	return entry{Version: entryVersion, Since: epoch, Through: epoch}
}

// covers says whether an entry accounts for the last open of a volume.
func (l *WriterHistory) covers(e entry, v backend.VolumeInfo) bool {
	if l.Traits.Replicas == nil && len(e.Opening) > 0 { // a data directory forgets its leases when its process ends
		return v.Epoch <= e.Through+1
	}
	return e.Version != 0 && (v.Epoch <= e.Through || slices.Contains(e.Opening, v.Owner))
}

// edit replaces the entry of a volume, or deletes it if change returns the zero value.
func (l *WriterHistory) edit(ctx context.Context, id backend.VolumeID, change func(entry) entry) error {
	return editRecord(ctx, l.Records, EntryKey(id), func(old backend.Record) []byte {
		next := change(decodeEntry(old.Data))
		if next.Version == 0 {
			return nil
		}
		data, _ := json.Marshal(next) // it has only plain fields
		return data
	})
}

// ignoreLastingError returns an error from saving an entry only if the call got no answer, because a retry may then
// succeed. It logs and drops any other error, so that a volume opens on a full or read-only disk.
func (l *WriterHistory) ignoreLastingError(id backend.VolumeID, err error) error {
	if err == nil || Unanswered(err) {
		return err
	}
	l.Log.Warn("an open cannot be recorded, so a client that is away may be fenced without need", "id", uint64(id), "error", err)
	return nil
}

// Purpose says what an open is for.
type Purpose struct {
	// Stamp is the stamp of the returning client, or 0. FenceAfterRestore is copied from the client's Request.
	Stamp             Stamp
	FenceAfterRestore bool
	// Fenced says that the storage has refused the open under which the client got its stamp.
	Fenced bool
	// Maintenance says that the open is for work, such as a flatten, that leaves the volume's contents unchanged.
	Maintenance bool
	// Forced says that an operator wants the present owner's clients fenced.
	Forced bool
}

// outdates reports whether a returning client is outdated. since is the epoch of the last open that may have brought a
// new writer.
func (l *WriterHistory) outdates(p Purpose, v backend.VolumeInfo, since backend.Epoch) bool {
	switch stamp := backend.Epoch(p.Stamp); {
	case p.Stamp == 0:
		return false
	case p.Stamp == OutdatedStamp:
		return true
	case p.Fenced && (v.Restored || v.Epoch <= stamp): // the metadata do not know the open that fenced the client
		return true
	case l.Traits.OtherWriters && v.Owner != "" && v.Owner != l.Gateway: // the owner may be Curve's own client, which can write without an open
		return true
	case l.Traits.NoEpochs:
		return false
	case stamp > v.Epoch:
		return p.FenceAfterRestore || l.Traits.OtherWriters
	default:
		return stamp < since
	}
}

// Judge returns a function that reports whether a stamp is outdated. v must have just been looked up. Judge does not
// open the volume.
func (l *WriterHistory) Judge(ctx context.Context, v backend.VolumeInfo) (outdated func(Stamp) bool, _ error) {
	stored, err := l.Records.Record(ctx, EntryKey(v.ID))
	if Unanswered(err) {
		return nil, err
	}
	found := decodeEntry(stored.Data)
	if !l.covers(found, v) {
		found = entryAt(v.Epoch)
	}
	return func(s Stamp) bool { return l.outdates(Purpose{Stamp: s}, v, found.Since) }, nil
}

// Open calls acquire to get the lease of v, which must have just been looked up. If an earlier writer may reconnect, it
// records that this open has admitted no new writer. For an outdated client it returns ErrOutdated without calling
// acquire, so the present owner is not disturbed. The caller must still ask OpenRecord.Admits afterwards, because
// another writer may have come in between. If Open fails after acquire has succeeded, the lease stays until it expires.
//
// The MDS may grant a lease although the caller has stopped waiting, and nobody could close a lease whose answer was
// dropped. So an open that has begun goes on for OpenTimeout after ctx is cancelled: the caller gets the lease, and can
// close it.
func (l *WriterHistory) Open(ctx context.Context, v backend.VolumeInfo, p Purpose, acquire func(context.Context) (backend.Lease, error)) (backend.Lease, *OpenRecord, error) {
	t := &OpenRecord{history: l, volume: v.ID, off: l.Traits.NoEpochs || v.State == backend.VolumeSnapshot}
	if TrustOnCurveBS.Planted() && l.Traits.OtherWriters && !p.Fenced { // a bug that only tests switch on
		t.off, p.Stamp = true, 0
	}
	var stored backend.Record
	var err error
	if !t.off {
		if stored, err = l.Records.Record(ctx, EntryKey(v.ID)); Unanswered(err) {
			return backend.Lease{}, nil, err
		}
	}
	found := decodeEntry(stored.Data)
	covered, elsewhere := l.covers(found, v), v.Owner != "" && v.Owner != l.Gateway
	if !covered {
		found = entryAt(v.Epoch)
	}
	if l.outdates(p, v, found.Since) {
		return backend.Lease{}, nil, ErrOutdated
	}
	// The open is recorded as harmless if a writer may return. That is so if the entry still covers the volume, if this
	// very client is returning, or if maintenance takes the volume from another gateway, which may still have writers.
	writerMayReturn := covered || p.Stamp != 0 || p.Maintenance && elsewhere
	// It is never recorded without real epochs, after a restore (the metadata may lack opens), or when an operator
	// forces a takeover in order to fence the owner's clients.
	mustNotRecord := t.off || v.Restored || p.Forced && elsewhere
	shouldRecord := writerMayReturn && !mustNotRecord
	if shouldRecord {
		err = l.edit(ctx, v.ID, func(e entry) entry { return l.announced(e, v) })
		shouldRecord = err == nil
	} else if len(stored.Data) > 0 {
		err = l.edit(ctx, v.ID, l.withdrawn)
	} else {
		err = nil
	}
	if err := cmp.Or(l.ignoreLastingError(v.ID, err), ctx.Err()); err != nil {
		return backend.Lease{}, nil, err
	}
	ctx, stop := waits.Linger(ctx, l.OpenTimeout)
	defer stop()
	lease, err := acquire(ctx)
	if err != nil || t.off {
		t.opened, t.epoch = lease.Epoch, lease.Epoch
		return lease, t, err
	}
	previous := cmp.Or(lease.Previous, v.Epoch)
	t.opened, t.epoch, t.since, t.noNewWriter, t.recorded = lease.Epoch, lease.Epoch, previous, shouldRecord, shouldRecord
	if shouldRecord {
		err = l.edit(ctx, v.ID, func(e entry) entry {
			if e.Version == 0 || e.Through < previous {
				e = entryAt(previous)
			}
			t.since, e.Through = e.Since, max(e.Through, lease.Epoch)
			return l.withdrawn(e)
		})
	} else if previous == v.Epoch && !(p.Forced && elsewhere) {
		t.since = found.Since
	}
	return lease, t, l.ignoreLastingError(v.ID, err)
}

// announced returns e with the announcement that this gateway is about to open the volume.
func (l *WriterHistory) announced(e entry, v backend.VolumeInfo) entry {
	if !l.covers(e, v) {
		e = entryAt(v.Epoch)
	}
	e.Through = max(e.Through, v.Epoch)
	if !slices.Contains(e.Opening, l.Gateway) {
		e.Opening = append(e.Opening[max(0, len(e.Opening)+1-maxOpening):], l.Gateway)
	}
	return e
}

// withdrawn returns an entry without the announcement of this gateway. On a data directory it removes all
// announcements: only one gateway runs there at a time, so the others are from dead processes.
func (l *WriterHistory) withdrawn(e entry) entry {
	e.Opening = slices.DeleteFunc(e.Opening, func(name string) bool { return name == l.Gateway || l.Traits.Replicas == nil })
	return e
}
