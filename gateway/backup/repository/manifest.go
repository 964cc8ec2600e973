package repository

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/backup/objects"
)

const (
	frameSize    = 128 << 10
	regionFrames = 2048
	regionSize   = regionFrames * frameSize
	packSize     = 16 << 20
	// maxManifestSize bounds a manifest. It is enough for 32 TiB of data that does not compress.
	maxManifestSize = 512 << 20
)

// Snapshot is what a backup is made of.
type Snapshot struct {
	Volume string `json:"volume"`
	Name   string `json:"name"`
	// ID and Time identify it. An MDS that was restored may use an ID again.
	ID       backend.VolumeID `json:"id"`
	Time     time.Time        `json:"time"`
	Size     int64            `json:"size"`
	Geometry backend.Geometry `json:"geometry"`
	// ClusterBlocks says that Geometry.BlockSize is that of a CurveBS cluster, and says nothing of the data. The manifest
	// then gets the block size of the volume's GPT, or else 512 bytes, as a copy does.
	ClusterBlocks bool `json:"cluster_blocks,omitempty"`
	// Encrypted says that the volume was encrypted, so that a restored one is too. The backup has the decrypted data.
	Encrypted bool `json:"encrypted,omitempty"`
}

// Manifest describes a backup completely. It is stored as sealed JSON, followed by the SHA-256 of that.
type Manifest struct {
	Series   string   `json:"series"`
	ID       string   `json:"id"`
	Snapshot Snapshot `json:"snapshot"`
	// Regions, by number, are those with data.
	Regions map[int64]region `json:"regions"`
	Packs   map[string]pack  `json:"packs"`
	// Stored has the ascending ranges, in whole chunks, outside of which the snapshot had only holes. It is nil if that
	// is unknown. A restore only looks offsets up in it, so it needs no validation.
	Stored []Range `json:"stored,omitzero"`
	// Lock is zero unless the bucket's object lock covers all that the backup needs. WhyUnlocked is set if the bucket
	// may have object lock, but Lock is zero. In a draft, Lock and RetentionLost are those of the previous backup.
	Lock        objects.Lock `json:"lock,omitzero"`
	WhyUnlocked string       `json:"why_unlocked,omitempty"`
	// RetentionLost says that an earlier backup was locked, and the bucket has since lost its default retention.
	RetentionLost bool `json:"retention_lost,omitempty"`
}

type region struct {
	Frames int64     `json:"frames"`
	Index  packRange `json:"index"`
	Sum    []byte    `json:"sha256"` // of the index
	// Uses are the bytes that its frames take in each pack.
	Uses map[string]int64 `json:"uses"`
}

type packRange struct {
	Pack   string `json:"pack"`
	Offset int64  `json:"offset"`
	Length int64  `json:"length"`
}

type pack struct {
	Size int64  `json:"size"`
	Sum  []byte `json:"sha256"`
}

// Name is what users call the backup.
func (m *Manifest) Name() string { return m.Snapshot.Volume + "/" + m.ID }

// DataBytes is how much of the volume is not zeros, in whole frames.
func (m *Manifest) DataBytes() (n int64) {
	for _, g := range m.Regions {
		n += g.Frames * frameSize
	}
	return n
}

// AddedBytes is the size of the packs that this backup has sent.
func (m *Manifest) AddedBytes() (n int64) {
	for name, p := range m.Packs {
		if strings.HasPrefix(name, m.ID+"_") {
			n += p.Size
		}
	}
	return n
}

func (m *Manifest) regionNumbers() []int64 { return slices.Sorted(maps.Keys(m.Regions)) }

func (m *Manifest) regionCount() int64 { return (m.Snapshot.Size + regionSize - 1) / regionSize }

// liveBytes returns how much of each pack the backup needs.
func (m *Manifest) liveBytes() map[string]int64 {
	live := map[string]int64{}
	for _, g := range m.Regions {
		live[g.Index.Pack] += g.Index.Length
		for name, n := range g.Uses {
			live[name] += n
		}
	}
	return live
}

func (g region) usesAny(packs map[string]bool) bool {
	for name := range g.Uses {
		if packs[name] {
			return true
		}
	}
	return packs[g.Index.Pack]
}

func (m *Manifest) has(p packRange) bool {
	return p.Offset >= 0 && p.Length > 0 && p.Length <= m.Packs[p.Pack].Size-p.Offset
}

// decodeManifest returns nil for a manifest that is malformed, or refers to anything outside the volume, its packs or
// the repository.
func decodeManifest(data []byte) *Manifest {
	m := &Manifest{}
	ok := json.Unmarshal(data, m) == nil && m.Regions != nil && m.Packs != nil && patterns().series.MatchString(m.Series) &&
		m.Snapshot.Size > 0 && m.Snapshot.Size <= backend.MaxVolumeSize
	for name, p := range m.Packs {
		ok = ok && patterns().pack.MatchString(name) && p.Size > 0 && p.Size <= packSize
	}
	for n, g := range m.Regions {
		ok = ok && n >= 0 && n < m.regionCount() && g.Frames > 0 && g.Frames <= regionFrames && m.has(g.Index)
	}
	if !ok {
		return nil
	}
	return m
}

func sumOf(data []byte) []byte {
	sum := sha256.Sum256(data)
	return sum[:]
}

func (r *Repository) putManifest(ctx context.Context, object string, m *Manifest) (size int64, err error) {
	plain, err := json.Marshal(m)
	if err != nil {
		return 0, err
	}
	r.reportManifest(m, len(plain))
	if len(plain) > maxManifestSize {
		return 0, fmt.Errorf("%w: the volume has too much data for one backup: use `volume export`", backend.ErrNotSupported)
	}
	data := r.sealer(object).seal(nil, compress(nil, plain))
	return int64(len(data)), r.store.Put(ctx, object, append(data, sumOf(data)...))
}

// getBounded reads a manifest. Before it allocates the memory for a large one, it checks that the object is within
// maxManifestSize.
func (r *Repository) getBounded(ctx context.Context, object string) ([]byte, error) {
	data, err := r.store.Get(ctx, object, 0, packSize)
	if err != nil || len(data) < packSize {
		return data, err
	}
	if data, err = r.store.Get(ctx, object, maxManifestSize, 1); err != nil {
		return nil, err
	}
	if len(data) > 0 {
		return nil, fmt.Errorf("%w: it has more than %d bytes", damaged(object), maxManifestSize)
	}
	return r.store.Get(ctx, object, 0, maxManifestSize)
}

func (r *Repository) getManifest(ctx context.Context, object string, of Ref) (*Manifest, error) {
	data, err := r.getBounded(ctx, object)
	if err != nil {
		return nil, err
	}
	end := len(data) - sha256.Size
	if end < 0 || !bytes.Equal(data[end:], sumOf(data[:end])) {
		return nil, damaged(object)
	}
	plain, err := r.sealer(object).open(data[:end], maxManifestSize)
	if err != nil {
		return nil, err
	}
	m := decodeManifest(plain)
	if m == nil || m.Series != of.Series || m.ID != of.ID {
		return nil, damaged(object)
	}
	return m, nil
}
