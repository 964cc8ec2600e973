package store

import (
	"encoding/json"
	"fmt"
	"math"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/cespare/xxhash/v2"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// A record with links has linkedVersion, so that older programs refuse it. They would show the layers that the
	// links skip.
	volumeVersion, linkedVersion = 1, 2
	// A record with a key has encryptedVersion. Older programs would serve its ciphertext, and write plaintext.
	encryptedVersion = 3

	maxVolumeRecord = 64 << 10 // bytes
	maxOwnerSize    = 255      // bytes
)

// VolumePurging is the state of a recycled volume whose chunks are being deleted: it
// cannot be recovered any more. Users see it as recycled.
const VolumePurging backend.VolumeState = "purging"

// Volume is all that is stored about a volume except its segments.
type Volume struct {
	ID       backend.VolumeID    `json:"id"`
	Name     string              `json:"name"`
	Size     int64               `json:"size"`
	Geometry backend.Geometry    `json:"geometry"`
	QoS      backend.QoS         `json:"qos,omitzero"`
	State    backend.VolumeState `json:"state"`
	// Version is what clients write. It grows with each snapshot, and is 0 before the first.
	Version uint32 `json:"version,omitempty"`
	// Links are what rollbacks on one machine have left, in ascending order of From.
	Links []backend.Link `json:"links,omitempty"`
	// RollingBack says that a rollback has begun and not ended: see backend.VolumeRollingBack.
	RollingBack bool `json:"rolling_back,omitempty"`
	// Origin is nil unless the volume began as a clone.
	Origin *Origin `json:"origin,omitempty"`
	// Clones is the sum of the Clones of its snapshots.
	Clones int `json:"clones,omitempty"`
	// LockEnd is the latest LockEnd of its snapshots. StayEnd also covers those of clones that read from it.
	LockEnd time.Duration `json:"lock_end,omitempty"`
	StayEnd time.Duration `json:"stay_end,omitempty"`
	// Epoch of the last open.
	Epoch backend.Epoch `json:"epoch,omitempty"`
	// Lease is nil while nobody has the volume open.
	Lease *Lease `json:"lease,omitempty"`
	// Unclosed says that the last owner lost its lease without closing the volume.
	Unclosed bool `json:"unclosed,omitempty"`
	// Floor is set by a restore, until the volume is opened again: epochs up to it may have been issued. Restored says
	// that the owner from before the restore has not resumed its open.
	Floor    backend.Epoch `json:"floor,omitempty"`
	Restored bool          `json:"restored,omitempty"`
	// Partial says that unallocated segments may hold data, because the chunkservers have chunks of the volume that the
	// restored metadata do not know. It applies until the restore is accepted, and for good with Standing.Lost.
	Partial bool `json:"partial,omitempty"`
	// Unix time in nanoseconds.
	CreatedAt  int64 `json:"created_at"`
	RecycledAt int64 `json:"recycled_at,omitempty"`
	// Pool and MovingFrom are those of backend.VolumeInfo.
	Pool       string `json:"pool,omitempty"`
	MovingFrom string `json:"moving_from,omitempty"`
	// Mirror is zero unless the volume belongs to one.
	Mirror Membership `json:"mirror,omitzero"`
	// WrappedKey is "" unless the volume is encrypted. See storekey.Ring.Wrap.
	WrappedKey string `json:"wrapped_key,omitempty"`
}

// Membership is a volume's part in a mirror.
type Membership struct {
	ID        string `json:"id"`
	Secondary bool   `json:"secondary,omitempty"`
	// Shown is the name of the snapshot that the clients of a secondary get.
	Shown string `json:"shown,omitempty"`
	// Term is a random number that a primary keeps until it is demoted.
	Term uint64 `json:"term,omitempty"`
}

// Lease says who has a volume open under its current epoch. The stored format allows several owners, but a lease always
// has one.
type Lease struct {
	Mode   string   `json:"mode"`   // leaseExclusive
	Owners []string `json:"owners"` // one
	Opens  int      `json:"opens"`  // 1
	// Background: see backend.OpenBackground.
	Background bool `json:"background,omitempty"`
}

const leaseExclusive = "exclusive"

// unknownOwner is the owner of each volume that restored metadata list as closed, because it may have been opened
// since.
const unknownOwner = "unknown since the restore"

// Resumable reports whether the open under that epoch may be the last one before a restore.
func (v *Volume) Resumable(epoch backend.Epoch) bool {
	return epoch <= v.Floor && (epoch > v.Epoch || v.Restored && epoch == v.Epoch)
}

// NewLease returns the lease of an owner.
func NewLease(owner string) *Lease {
	return &Lease{Mode: leaseExclusive, Owners: []string{owner}, Opens: 1}
}

// Owner is who has the volume open.
func (l *Lease) Owner() string { return l.Owners[0] }

func (l *Lease) check() error {
	if l.Mode != leaseExclusive || len(l.Owners) != 1 || l.Opens != 1 {
		return fmt.Errorf("lease %.80q of %d owners and %d opens", l.Mode, len(l.Owners), l.Opens)
	}
	return CheckOwner(l.Owner())
}

// CheckOwner returns ErrInvalid if owner is no valid name for the owner of a volume.
func CheckOwner(owner string) error {
	switch {
	case owner == "":
		return fmt.Errorf("%w: owner is empty: say who opens the volume", backend.ErrInvalid)
	case len(owner) > maxOwnerSize:
		return fmt.Errorf("%w: owner of %d bytes: at most %d", backend.ErrInvalid, len(owner), maxOwnerSize)
	case !utf8.ValidString(owner) || strings.ContainsFunc(owner, unicode.IsControl):
		// JSON would change it, and it would then be another owner.
		return fmt.Errorf("%w: owner %q: use printable UTF-8", backend.ErrInvalid, owner)
	}
	return nil
}

// CheckSize reports, as ErrInvalid, why a volume cannot have a size.
func CheckSize(size int64, g backend.Geometry) error {
	bad := func(format string, args ...any) error {
		return fmt.Errorf("%w: volume size %d: %s", backend.ErrInvalid, size, fmt.Sprintf(format, args...))
	}
	switch {
	case size <= 0:
		return bad("must be above 0")
	case size > backend.MaxVolumeSize:
		return bad("at most %d", int64(backend.MaxVolumeSize))
	case (size-1)/g.SegmentSize > math.MaxUint32:
		return bad("at most 2^32 segments of %d bytes: choose larger segments", g.SegmentSize)
	}
	return nil
}

// CheckQoS reports, as ErrInvalid, why a volume cannot have these limits.
func CheckQoS(q backend.QoS) error {
	if q.IOPS < 0 || q.IOPSBurst < 0 || q.BPS < 0 || q.BPSBurst < 0 {
		return fmt.Errorf("%w: QoS %+v: limits must not be negative; 0 means no limit", backend.ErrInvalid, q)
	}
	return nil
}

func (v *Volume) check() error {
	if v.ID == 0 || v.ID > math.MaxInt64 {
		return fmt.Errorf("id %d out of range", uint64(v.ID))
	}
	if name, err := CleanName(v.Name); err != nil || name != v.Name {
		return fmt.Errorf("name %.80q is not valid", v.Name)
	}
	switch v.State {
	case backend.VolumeActive, backend.VolumeRecycled, VolumePurging:
	default:
		return fmt.Errorf("state %.80q is unknown", v.State)
	}
	if v.Lease != nil {
		if v.State != backend.VolumeActive {
			return fmt.Errorf("open, although %s", v.State)
		}
		if err := v.Lease.check(); err != nil {
			return err
		}
	}
	last := uint32(0)
	for _, link := range v.Links {
		if link.From <= last || link.From > v.Version || link.To >= link.From {
			return fmt.Errorf("link from version %d to %d is out of order", link.From, link.To)
		}
		last = link.From
	}
	if err := v.Origin.check(v.ID); err != nil {
		return err
	}
	if err := v.Geometry.Validate(); err != nil {
		return err
	}
	if err := CheckQoS(v.QoS); err != nil {
		return err
	}
	return CheckSize(v.Size, v.Geometry)
}

// Info describes the volume to users.
func (v *Volume) Info() backend.VolumeInfo {
	i := backend.VolumeInfo{
		ID: v.ID, Name: v.Name, Size: v.Size, Geometry: v.Geometry, QoS: v.QoS, Pool: v.Pool, MovingFrom: v.MovingFrom,
		State: v.State, Epoch: v.Epoch, Restored: v.Restored, Partial: v.Partial, CreatedAt: time.Unix(0, v.CreatedAt).UTC(),
	}
	i.Clones, i.Cloned, i.WrappedKey = v.Clones, v.Origin != nil, v.WrappedKey
	i.Source, i.SourceName = v.Origin.sourceOf(v.Version)
	if v.State == VolumePurging {
		i.State, i.Purged = backend.VolumeRecycled, true
	}
	if v.RollingBack && v.State == backend.VolumeActive {
		i.State = backend.VolumeRollingBack
	}
	i.Mirror = v.Mirror.ID
	if v.Mirror.Secondary && v.State == backend.VolumeActive {
		i.State = backend.VolumeSecondary
	}
	if v.Mirror.Shown != "" {
		i.Shown = v.Name + "@" + v.Mirror.Shown
	}
	if v.RecycledAt != 0 {
		i.RecycledAt = time.Unix(0, v.RecycledAt).UTC()
	}
	if v.Lease != nil {
		i.Owner = v.Lease.Owner()
	}
	return i
}

// Segments is the number of segments that the volume's size spans.
func (v *Volume) Segments() int64 {
	return (v.Size + v.Geometry.SegmentSize - 1) / v.Geometry.SegmentSize
}

func (v *Volume) encode() ([]byte, error) {
	body, err := json.Marshal(v)
	if err != nil {
		return nil, fmt.Errorf("encode %s: %w", v.ID, err)
	}
	if len(body) >= maxVolumeRecord {
		return nil, fmt.Errorf("%w: record of %s takes %d bytes: at most %d", backend.ErrInvalid, v.ID, len(body), maxVolumeRecord)
	}
	if v.WrappedKey != "" {
		return append([]byte{encryptedVersion}, body...), nil
	}
	if len(v.Links) > 0 {
		return append([]byte{linkedVersion}, body...), nil
	}
	return append([]byte{volumeVersion}, body...), nil
}

func decodeVolume(b []byte) (*Volume, error) {
	v, version := new(Volume), byte(volumeVersion)
	if len(b) > 0 && b[0] >= linkedVersion {
		version = min(b[0], encryptedVersion)
	}
	if err := decodeJSON(b, version, maxVolumeRecord, "volume", v); err != nil {
		return nil, err
	}
	if err := v.check(); err != nil {
		return nil, fmt.Errorf("%w: record of %s: %s", errDamaged, v.ID, err)
	}
	return v, nil
}

// GetVolume returns the volume of an id, or backend.ErrNotFound.
func GetVolume(tx Txn, id backend.VolumeID) (*Volume, error) {
	b, err := tx.Get(volumeKey(id))
	if err != nil {
		return nil, err
	}
	if b == nil {
		return nil, fmt.Errorf("%w: no %s", backend.ErrNotFound, id)
	}
	v, err := decodeVolume(b)
	if err == nil && v.ID != id {
		err = fmt.Errorf("%w: record of %s found as %s", errDamaged, v.ID, id)
	}
	return v, err
}

// HashVolume returns a hash of what is stored about a volume, 0 if there is no such volume.
// It is cheaper than GetVolume.
func HashVolume(tx Txn, id backend.VolumeID) (uint64, error) {
	b, err := tx.Get(volumeKey(id))
	if err != nil || b == nil {
		return 0, err
	}
	return max(xxhash.Sum64(b), 1), nil
}

// PutVolume stores a volume.
func PutVolume(tx Txn, v *Volume) error {
	notify(tx, observer.VolumeChanged, v)
	b, err := v.encode()
	if err != nil {
		return err
	}
	return tx.Put(volumeKey(v.ID), b)
}

// DeleteVolume deletes a volume.
func DeleteVolume(tx Txn, id backend.VolumeID) error {
	if err := ChangeStanding(tx, id, func(s *Standing) { *s = Standing{Volume: id} }); err != nil {
		return err
	}
	return tx.Delete(volumeKey(id))
}

// PutRecycled puts a volume into the recycle bin, under its RecycledAt.
func PutRecycled(tx Txn, v *Volume) error {
	notify(tx, observer.BinChanged, v)
	return tx.Put(recycleKey(v.RecycledAt, v.ID), nil)
}

// DeleteRecycled takes a volume out of the recycle bin.
func DeleteRecycled(tx Txn, v *Volume) error {
	notify(tx, observer.BinChanged, v)
	return tx.Delete(recycleKey(v.RecycledAt, v.ID))
}

// Recycled returns the volumes of the recycle bin, oldest first.
func Recycled(tx Txn) (volumes []*Volume, err error) {
	err = scanRecycled(tx, func(v *Volume) bool {
		volumes = append(volumes, v)
		return true
	})
	return volumes, err
}

// scanRecycled calls fn for the volumes of the recycle bin, oldest first, while it returns more.
func scanRecycled(tx Txn, fn func(*Volume) (more bool)) error {
	return tx.Scan([]byte{keyRecycle}, nil, func(key, _ []byte) (bool, error) {
		id, err := parseRecycleKey(key)
		if err != nil {
			return false, err
		}
		v, err := GetVolume(tx, id)
		return err == nil && fn(v), err
	})
}
