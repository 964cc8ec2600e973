package pb

import (
	"errors"
	"reflect"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend"
)

func someVolume() backend.VolumeInfo {
	return backend.VolumeInfo{
		ID: 7, Name: "pool/pg", Size: 10 << 30, Geometry: backend.Geometry{StripeUnit: 64 << 10, StripeCount: 4}.WithDefaults(),
		QoS: backend.QoS{IOPS: 1, IOPSBurst: 2, BPS: 3, BPSBurst: 4}, State: backend.VolumeRecycled, Epoch: 9, Owner: "gw",
		CreatedAt: time.Unix(5, 6).UTC(), RecycledAt: time.Unix(7, 8).UTC(), Restored: true,
	}
}

// wire sends a message through its encoding.
func wire[M proto.Message](t *testing.T, m M) M {
	t.Helper()
	b, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	back := m.ProtoReflect().New().Interface()
	if err := proto.Unmarshal(b, back); err != nil {
		t.Fatal(err)
	}
	return back.(M)
}

func TestMetadataIsTheSameBehindTheWire(t *testing.T) {
	same := func(what string, got any, err error, want any) {
		t.Helper()
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s became\n%+v, %v, was\n%+v", what, got, err, want)
		}
	}
	v, err := wire(t, VolumeOf(someVolume())).ToBackend()
	same("volume", v, err, someVolume())
	for _, mode := range []backend.OpenMode{backend.OpenExclusive, backend.OpenTakeOver, backend.OpenMove} {
		lease := backend.Lease{Volume: someVolume(), Epoch: 9, Mode: mode, Session: 11}
		l, err := wire(t, LeaseOf(lease)).ToBackend()
		same("lease", l, err, lease)
	}
	opens := []backend.Open{{Volume: 7, Epoch: 9, Disk: true, Mark: 1 << 63}, {Volume: 8, Follows: true, Stalls: []backend.Stall{{Copyset: 3, Since: time.Unix(0, 17).UTC()}, {Server: 2, Since: time.Unix(0, 18).UTC()}}}}
	same("renewal", wire(t, RenewRequestOf(opens)).ToBackend(), nil, opens)
	updates := []backend.VolumeUpdate{{Volume: someVolume(), Mark: 1 << 63}, {Open: 3, Volume: someVolume(), Free: true, Mark: 2}, {Open: 4, Volume: backend.VolumeInfo{ID: 1}, Lost: true, Mark: 1}}
	heard, err := wire(t, RenewReplyOf(updates)).ToBackend()
	same("updates", heard, err, updates)
	segment := backend.Segment{Index: 3, Chunks: []backend.ChunkRef{{ID: 1 << 60, Copyset: 1, Size: 64 << 10}, {ID: 2, Copyset: 1<<32 - 1, Size: 64 << 10}}}
	s, err := wire(t, SegmentOf(segment)).ToBackend()
	same("segment", s, err, segment)

	record := backend.Record{Key: "fe/ü", Data: []byte{0, 255}, Version: 1 << 60}
	r, err := wire(t, RecordOf(record)).ToBackend()
	same("record", r, err, record)
	record.Data = []byte{}
	r, err = wire(t, RecordOf(record)).ToBackend()
	same("record without data", r, err, record)

	server := backend.ServerInfo{
		ID: 1, UUID: "u", Address: "a:1", PeerAddress: "a:2", Zone: "z", Machine: "m", PID: 3, State: backend.ServerRetiring,
		UsedBytes: 4, FreeBytes: 5, Trouble: "t", Copysets: 6, Leaders: 7, Since: time.Unix(0, 8).UTC(), Silent: true,
		UnreachedBy: "gw", UnreachedSince: time.Unix(0, 9).UTC(),
	}
	status := backend.ReplicaStatus{
		Copyset: 1, State: backend.ReplicaCatchingUp, Leader: 2, Term: 3,
		Voters: []backend.ServerID{1, 2}, Learners: []backend.ServerID{3}, Committed: 4, Applied: 5, BehindSince: time.Unix(0, 6).UTC(),
	}
	report := backend.Report{Server: 1, UUID: "u", UsedBytes: 2, FreeBytes: 3, Trouble: "t", Machine: "m", Draining: true, Replicas: []backend.ReplicaStatus{status}}
	same("report", wire(t, HeartbeatOf(report)).ToBackend(), nil, report)
	instructions := backend.Instructions{Servers: []backend.ServerInfo{server}, Replicas: []backend.Instruction{
		{Copyset: 1, Peers: []backend.ServerID{1, 2, 3}, Founding: true},
		{Copyset: 2, Peers: []backend.ServerID{1}, Rebuild: []backend.ServerID{4}, Wipe: true, RemovedAt: backend.LogPosition{Term: 7, Index: 90}},
	}}
	o, err := wire(t, InstructionsOf(instructions)).ToBackend()
	same("instructions", o, err, instructions)
	infos := []backend.CopysetInfo{{
		Copyset: backend.Copyset{ID: 1, Peers: []backend.ServerID{2, 1}}, Leader: 2, Term: 3, Applied: 4,
		Replicas: map[backend.ServerID]backend.ReplicaStatus{1: status, 2: {Copyset: 1, Voters: []backend.ServerID{2}}}, Chunks: 8,
		LeaderlessSince: time.Unix(0, 9).UTC(), StalledGateway: "g", StalledSince: time.Unix(0, 10).UTC(),
	}}
	c, err := wire(t, CopysetsOf(infos)).ToBackend()
	same("copysets", c, err, infos)
}

func TestAnswersThatMakeNoSenseAreRefused(t *testing.T) {
	volume := func(change func(*Volume)) error {
		m := VolumeOf(someVolume())
		change(m)
		_, err := m.ToBackend()
		return err
	}
	segment := func(m *Segment) error { _, err := m.ToBackend(); return err }
	instructions := func(m *Instruction) error {
		_, err := (&HeartbeatReply{Instructions: []*Instruction{m}}).ToBackend()
		return err
	}
	_, noVolume := (*Volume)(nil).ToBackend()
	_, noLease := (&Lease{Volume: VolumeOf(someVolume()), Epoch: 1, Mode: OpenMode_OPEN_MODE_MOVE}).ToBackend()
	_, noMode := (&Lease{Volume: VolumeOf(someVolume()), Epoch: 1, Session: 1}).ToBackend()
	_, noPeers := (&Copyset{Id: 1}).ToBackend()
	_, noAddress := (&Server{Id: 1}).ToBackend()
	_, fewReplicas := (&CopysetList{Copysets: []*CopysetDescription{{Copyset: &Copyset{Id: 1, Peers: []uint32{1, 2}}, Replicas: []*ReplicaReport{{}}}}}).ToBackend()
	record := func(m *Record) error { _, err := m.ToBackend(); return err }
	_, noCluster := (&ClusterID{Id: "a b"}).ToBackend()
	for name, err := range map[string]error{
		"record key":        record(&Record{Key: []byte(" "), Version: 1}),
		"record version":    record(&Record{Key: []byte("k")}),
		"record size":       record(&Record{Key: []byte("k"), Version: 1, Data: make([]byte, backend.MaxRecordData+1)}),
		"cluster id":        noCluster,
		"no volume":         noVolume,
		"volume id 0":       volume(func(m *Volume) { m.Id = 0 }),
		"volume size":       volume(func(m *Volume) { m.SizeBytes = -1 }),
		"volume geometry":   volume(func(m *Volume) { m.Geometry = nil }),
		"lease of nobody":   noLease,
		"lease mode":        noMode,
		"segment empty":     segment(&Segment{ChunkSize: 64 << 10}),
		"segment copysets":  segment(&Segment{ChunkSize: 64 << 10, ChunkIds: []uint64{1, 2}, Copysets: []uint32{1}}),
		"segment chunk 0":   segment(&Segment{ChunkSize: 64 << 10, ChunkIds: []uint64{0}, Copysets: []uint32{1}}),
		"segment size":      segment(&Segment{ChunkSize: 3, ChunkIds: []uint64{1}, Copysets: []uint32{1}}),
		"segment of many":   segment(&Segment{ChunkSize: 64 << 10, ChunkIds: make([]uint64, 5000), Copysets: make([]uint32, 5000)}),
		"copyset peers":     noPeers,
		"server address":    noAddress,
		"order for nothing": instructions(&Instruction{Peers: []uint32{1}}),
		"order of no peers": instructions(&Instruction{Copyset: 1}),
		"copyset replicas":  fewReplicas,
	} {
		if !errors.Is(err, backend.ErrIO) {
			t.Errorf("%s: %v, want ErrIO", name, err)
		}
	}
}

// FuzzMDSAnswers gives what any server might send to the checks of a client: they
// refuse it, or make of it what can be sent on.
func FuzzMDSAnswers(f *testing.F) {
	for _, m := range []proto.Message{
		LeaseOf(backend.Lease{Volume: someVolume(), Epoch: 9, Mode: backend.OpenMove, Session: 11}),
		SegmentOf(backend.Segment{Index: 3, Chunks: []backend.ChunkRef{{ID: 1, Copyset: 1, Size: 64 << 10}}}),
		InstructionsOf(backend.Instructions{Replicas: []backend.Instruction{{Copyset: 1, Peers: []backend.ServerID{1}}}}),
		RecordOf(backend.Record{Key: "k", Data: []byte("d"), Version: 1}),
		RenewReplyOf([]backend.VolumeUpdate{{Open: 1, Volume: someVolume(), Free: true, Mark: 3}, {Volume: backend.VolumeInfo{ID: 1}, Lost: true, Mark: 1}}),
	} {
		b, err := proto.Marshal(m)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var lease Lease
		if proto.Unmarshal(b, &lease) == nil {
			if l, err := lease.ToBackend(); err == nil {
				if back, err := LeaseOf(l).ToBackend(); err != nil || back != l {
					t.Fatalf("lease %+v became %+v, %v", l, back, err)
				}
			}
		}
		var renewed RenewReply
		if proto.Unmarshal(b, &renewed) == nil {
			if n, err := renewed.ToBackend(); err == nil {
				if back, err := RenewReplyOf(n).ToBackend(); err != nil || !slices.Equal(back, n) {
					t.Fatalf("updates %+v became %+v, %v", n, back, err)
				}
			}
		}
		var record Record
		if proto.Unmarshal(b, &record) == nil {
			if r, err := record.ToBackend(); err == nil {
				if back, err := RecordOf(r).ToBackend(); err != nil || !reflect.DeepEqual(back, r) {
					t.Fatalf("record %+v became %+v, %v", r, back, err)
				}
			}
		}
		var segment Segment
		if proto.Unmarshal(b, &segment) == nil {
			if s, err := segment.ToBackend(); err == nil {
				if back, err := SegmentOf(s).ToBackend(); err != nil || !reflect.DeepEqual(back, s) {
					t.Fatalf("segment %+v became %+v, %v", s, back, err)
				}
			}
		}
		var reply HeartbeatReply
		if proto.Unmarshal(b, &reply) == nil {
			if o, err := reply.ToBackend(); err == nil {
				if back, err := InstructionsOf(o).ToBackend(); err != nil || !reflect.DeepEqual(back, o) {
					t.Fatalf("instructions %+v became %+v, %v", o, back, err)
				}
			}
		}
		var list CopysetList
		if proto.Unmarshal(b, &list) == nil {
			list.ToBackend()
		}
		var heartbeat HeartbeatRequest
		if proto.Unmarshal(b, &heartbeat) == nil {
			heartbeat.ToBackend()
		}
	})
}
