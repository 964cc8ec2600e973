package pb

import (
	"fmt"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// VolumeOf is a volume as it goes over the wire.
func VolumeOf(v backend.VolumeInfo) *Volume {
	return &Volume{
		Id: uint64(v.ID), Name: []byte(v.Name), SizeBytes: v.Size,
		Geometry: GeometryOf(v.Geometry), Qos: QosOf(v.QoS),
		State: string(v.State), Epoch: uint64(v.Epoch), Owner: []byte(v.Owner),
		CreatedAtNs: NsOf(v.CreatedAt), RecycledAtNs: NsOf(v.RecycledAt), Restored: v.Restored, Partial: v.Partial,
		LockedUntilNs: NsOf(v.LockedUntil), Source: uint64(v.Source), SourceName: []byte(v.SourceName), Clones: uint32(v.Clones), Cloned: v.Cloned,
		Pool: v.Pool, MovingFrom: v.MovingFrom, Mirror: v.Mirror, Shown: v.Shown, Bookmark: v.Bookmark, Purged: v.Purged,
		WrappedKey: v.WrappedKey,
	}
}

// ToBackend converts the volume. ErrIO if it is not valid.
func (m *Volume) ToBackend() (backend.VolumeInfo, error) {
	v := m.Described()
	if v.ID == 0 || v.Name == "" || v.Size <= 0 || v.Size > backend.MaxVolumeSize || v.Geometry.Validate() != nil {
		return backend.VolumeInfo{}, fmt.Errorf("%w: the MDS answered with volume %d, name %.80q, %d bytes, %+v", backend.ErrIO, v.ID, v.Name, v.Size, v.Geometry)
	}
	return v, nil
}

// Described converts the volume unchecked, for callers that show it and do no IO by its geometry. A CurveBS cluster
// may have volumes that we cannot serve.
func (m *Volume) Described() backend.VolumeInfo {
	return backend.VolumeInfo{
		ID: backend.VolumeID(m.GetId()), Name: string(m.GetName()), Size: m.GetSizeBytes(),
		Geometry: m.GetGeometry().ToBackend(), QoS: m.GetQos().ToBackend(),
		State: backend.VolumeState(m.GetState()), Epoch: backend.Epoch(m.GetEpoch()), Owner: string(m.GetOwner()),
		CreatedAt: TimeOf(m.GetCreatedAtNs()), RecycledAt: TimeOf(m.GetRecycledAtNs()), Restored: m.GetRestored(), Partial: m.GetPartial(), Grant: backend.Grant(m.GetGrant()),
		LockedUntil: TimeOf(m.GetLockedUntilNs()), Source: backend.VolumeID(m.GetSource()), SourceName: string(m.GetSourceName()), Clones: int(m.GetClones()), Cloned: m.GetCloned(),
		Pool: m.GetPool(), MovingFrom: m.GetMovingFrom(), Mirror: m.GetMirror(), Shown: m.GetShown(), Bookmark: m.GetBookmark(), Purged: m.GetPurged(),
		WrappedKey: m.GetWrappedKey(),
	}
}

// VolumeInfos is ToBackend for each.
func VolumeInfos(page []*Volume) ([]backend.VolumeInfo, error) {
	return each.Try(page, (*Volume).ToBackend)
}

// GeometryOf is a geometry as it goes over the wire.
func GeometryOf(g backend.Geometry) *Geometry {
	return &Geometry{
		BlockSize: g.BlockSize, ChunkSize: g.ChunkSize, SegmentSize: g.SegmentSize,
		StripeUnit: g.StripeUnit, StripeCount: g.StripeCount,
	}
}

// ToBackend converts the geometry, unchecked.
func (m *Geometry) ToBackend() backend.Geometry {
	return backend.Geometry{
		BlockSize: m.GetBlockSize(), ChunkSize: m.GetChunkSize(), SegmentSize: m.GetSegmentSize(),
		StripeUnit: m.GetStripeUnit(), StripeCount: m.GetStripeCount(),
	}
}

// QosOf is a QoS as it goes over the wire.
func QosOf(q backend.QoS) *Qos {
	return &Qos{Iops: q.IOPS, IopsBurst: q.IOPSBurst, Bps: q.BPS, BpsBurst: q.BPSBurst}
}

// ToBackend converts the QoS, unchecked.
func (m *Qos) ToBackend() backend.QoS {
	return backend.QoS{IOPS: m.GetIops(), IOPSBurst: m.GetIopsBurst(), BPS: m.GetBps(), BPSBurst: m.GetBpsBurst()}
}

// openModes are backend's, by the number on the wire.
var openModes = map[OpenMode]backend.OpenMode{
	OpenMode_OPEN_MODE_EXCLUSIVE:  backend.OpenExclusive,
	OpenMode_OPEN_MODE_TAKE_OVER:  backend.OpenTakeOver,
	OpenMode_OPEN_MODE_MOVE:       backend.OpenMove,
	OpenMode_OPEN_MODE_ROLLBACK:   backend.OpenRollback,
	OpenMode_OPEN_MODE_BACKGROUND: backend.OpenBackground,
	OpenMode_OPEN_MODE_FAILOVER:   backend.OpenFailover,
}

// OpenModeOf is a mode as it goes over the wire; unspecified for one that is not
// of this version.
func OpenModeOf(mode backend.OpenMode) OpenMode {
	for wire, m := range openModes {
		if m == mode {
			return wire
		}
	}
	return OpenMode_OPEN_MODE_UNSPECIFIED
}

// ToBackend converts the mode. ErrInvalid if it is not valid.
func (m OpenMode) ToBackend() (backend.OpenMode, error) {
	mode, ok := openModes[m]
	if !ok {
		return 0, fmt.Errorf("%w: open mode %d: use exclusive, take-over or move", backend.ErrInvalid, int32(m))
	}
	return mode, nil
}

// LeaseOf is a lease as it goes over the wire.
func LeaseOf(l backend.Lease) *Lease {
	return &Lease{Volume: VolumeOf(l.Volume), Epoch: uint64(l.Epoch), Mode: OpenModeOf(l.Mode), Session: uint64(l.Session), Closed: !l.Taken, PreviousEpoch: uint64(l.Previous)}
}

// ToBackend converts the lease. ErrIO if it is not valid.
func (m *Lease) ToBackend() (backend.Lease, error) {
	v, err := m.GetVolume().ToBackend()
	if err != nil {
		return backend.Lease{}, err
	}
	mode, err := m.GetMode().ToBackend()
	if err != nil || m.GetEpoch() == 0 || m.GetSession() == 0 {
		return backend.Lease{}, fmt.Errorf("%w: the MDS answered with a lease of epoch %d, session %d, mode %d", backend.ErrIO, m.GetEpoch(), m.GetSession(), m.GetMode())
	}
	return backend.Lease{Volume: v, Epoch: backend.Epoch(m.GetEpoch()), Mode: mode, Session: backend.SessionID(m.GetSession()), Taken: !m.GetClosed(),
		Previous: backend.Epoch(m.GetPreviousEpoch())}, nil
}

// maxRefusalBytes bounds the reason of a stall.
const maxRefusalBytes = 300

// shortRefusal turns the reason of a stall into one line of valid UTF-8. Otherwise protobuf would refuse the whole
// renewal.
func shortRefusal(text string) string {
	return strings.Join(strings.Fields(plain.ValidPrefix(text, maxRefusalBytes)), " ")
}

// RenewRequestOf is a renewal as it goes over the wire.
func RenewRequestOf(opens []backend.Open) *RenewRequest {
	m := &RenewRequest{Opens: make([]*RenewRequest_Open, len(opens))}
	for i, o := range opens {
		m.Opens[i] = &RenewRequest_Open{Volume: uint64(o.Volume), Epoch: uint64(o.Epoch), Follows: o.Follows, Disk: o.Disk, Drained: o.Drained, Mark: o.Mark, Multipath: o.Multipath}
		for _, s := range o.Stalls {
			m.Opens[i].Stalls = append(m.Opens[i].Stalls, &RenewRequest_Stall{
				Copyset: uint32(s.Copyset), Server: uint32(s.Server), SinceNs: NsOf(s.Since), Refusal: shortRefusal(s.Refusal),
			})
		}
	}
	return m
}

// ToBackend converts the renewal.
func (m *RenewRequest) ToBackend() []backend.Open {
	opens := make([]backend.Open, len(m.GetOpens()))
	for i, o := range m.GetOpens() {
		opens[i] = backend.Open{
			Volume: backend.VolumeID(o.GetVolume()), Epoch: backend.Epoch(o.GetEpoch()),
			Follows: o.GetFollows(), Disk: o.GetDisk(), Drained: o.GetDrained(), Mark: o.GetMark(), Multipath: o.GetMultipath(),
		}
		for _, s := range o.GetStalls() {
			opens[i].Stalls = append(opens[i].Stalls, backend.Stall{
				Copyset: backend.CopysetID(s.GetCopyset()), Server: backend.ServerID(s.GetServer()), Since: TimeOf(s.GetSinceNs()),
				Refusal: shortRefusal(s.GetRefusal()),
			})
		}
	}
	return opens
}

// RenewReplyOf are updates as they go over the wire.
func RenewReplyOf(updates []backend.VolumeUpdate) *RenewReply {
	m := &RenewReply{Updates: make([]*RenewReply_Update, len(updates))}
	for i, n := range updates {
		v := &Volume{Id: uint64(n.Volume.ID)}
		if n.Volume.Name != "" {
			v = VolumeOf(n.Volume)
		}
		m.Updates[i] = &RenewReply_Update{Volume: v, Lost: n.Lost, Mark: n.Mark, Open: uint32(n.Open), Free: n.Free, Resume: n.Resume, Presence: uint32(n.Presence)}
	}
	return m
}

// ToBackend converts the updates. ErrIO if one is not valid.
func (m *RenewReply) ToBackend() ([]backend.VolumeUpdate, error) {
	updates := make([]backend.VolumeUpdate, len(m.GetUpdates()))
	for i, n := range m.GetUpdates() {
		updates[i] = backend.VolumeUpdate{
			Open: int(n.GetOpen()), Volume: backend.VolumeInfo{ID: backend.VolumeID(n.GetVolume().GetId())},
			Lost: n.GetLost(), Resume: n.GetResume(), Free: n.GetFree(), Mark: n.GetMark(), Presence: backend.Presence(n.GetPresence()),
		}
		if len(n.GetVolume().GetName()) == 0 && n.GetLost() {
			continue // it was removed
		}
		var err error
		if updates[i].Volume, err = n.GetVolume().ToBackend(); err != nil {
			return nil, err
		}
	}
	return updates, nil
}

// SegmentOf is a segment as it goes over the wire.
func SegmentOf(s backend.Segment) *Segment {
	m := &Segment{Index: uint32(s.Index), ChunkIds: make([]uint64, len(s.Chunks)), Copysets: make([]uint32, len(s.Chunks))}
	for i, c := range s.Chunks {
		m.ChunkIds[i], m.Copysets[i], m.ChunkSize = uint64(c.ID), uint32(c.Copyset), c.Size
	}
	return m
}

// ToBackend converts the segment. ErrIO if it is not valid.
func (m *Segment) ToBackend() (backend.Segment, error) {
	n := len(m.GetChunkIds())
	if n == 0 || n > backend.MaxChunksPerSegment || len(m.GetCopysets()) != n || !backend.ValidChunkSize(m.GetChunkSize()) {
		return backend.Segment{}, fmt.Errorf("%w: the MDS answered with a segment of %d chunks, %d copysets and chunks of %d bytes", backend.ErrIO, n, len(m.GetCopysets()), m.GetChunkSize())
	}
	s := backend.Segment{Index: backend.SegmentIndex(m.GetIndex()), Chunks: make([]backend.ChunkRef, n)}
	for i, id := range m.GetChunkIds() {
		if id == 0 {
			return backend.Segment{}, fmt.Errorf("%w: the MDS answered with a segment whose chunk %d has id 0", backend.ErrIO, i)
		}
		s.Chunks[i] = backend.ChunkRef{ID: backend.ChunkID(id), Copyset: backend.CopysetID(m.GetCopysets()[i]), Size: m.GetChunkSize()}
	}
	return s, nil
}

// NsOf is a time as it goes over the wire: nanoseconds since 1970, 0 for none.
func NsOf(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.UnixNano()
}

// TimeOf is the time, in UTC, of which NsOf made ns.
func TimeOf(ns int64) time.Time {
	if ns == 0 {
		return time.Time{}
	}
	return time.Unix(0, ns).UTC()
}

// ResumeVolumeRequestOf is a resumption as it goes over the wire.
func ResumeVolumeRequestOf(r backend.Resumption) *ResumeVolumeRequest {
	m := &ResumeVolumeRequest{Volume: uint64(r.Volume), Epoch: uint64(r.Epoch), Owner: []byte(r.Owner), SizeBytes: r.Size, More: r.More}
	if r.Opened.ID != 0 {
		m.Opened, m.Flattened, m.KnowsPools = VolumeOf(r.Opened), r.Flattened, r.KnowsPools
	}
	m.Segments = each.Map(r.Segments, SegmentOf)
	return m
}

// ToBackend converts the resumption. ErrIO if the volume or a segment is not valid.
func (m *ResumeVolumeRequest) ToBackend() (backend.Resumption, error) {
	r := backend.Resumption{
		Volume: backend.VolumeID(m.GetVolume()), Epoch: backend.Epoch(m.GetEpoch()), Owner: string(m.GetOwner()), Size: m.GetSizeBytes(), More: m.GetMore(),
	}
	if m.GetOpened() != nil {
		opened, err := m.GetOpened().ToBackend()
		if err != nil {
			return r, err
		}
		r.Opened, r.Flattened, r.KnowsPools = opened, m.GetFlattened(), m.GetKnowsPools()
	}
	for _, one := range m.GetSegments() {
		s, err := one.ToBackend()
		if err != nil {
			return r, err
		}
		r.Segments = append(r.Segments, s)
	}
	return r, nil
}
