package curvetest

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvesnap"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// snapshotServer is Curve's snapshotclone server. Cluster.mu guards it.
type snapshotServer struct {
	cluster        *Cluster
	http           http.Server
	address        string
	away, s3Broken bool
	snapshots      []*snapshot
	clones         []*curvesnap.CloneTask
}

type snapshot struct {
	curvesnap.Snapshot
	volume *curvepb.File
	chunks map[uint64]*chunk // by their position in the volume's segments, in bytes
}

// SnapshotServer returns the address of the cluster's snapshot server.
func (c *Cluster) SnapshotServer() string { return c.snapshots.address }

// SetSnapshotServerAway makes the snapshot server answer like a proxy without servers, or ends that.
func (c *Cluster) SetSnapshotServerAway(is bool) { c.locked(func() { c.snapshots.away = is }) }

// SetS3Broken makes snapshots and clones fail, or ends that.
func (c *Cluster) SetS3Broken(is bool) { c.locked(func() { c.snapshots.s3Broken = is }) }

// SnapshotRecords counts the snapshots and clone tasks that the snapshot server has, in any state.
func (c *Cluster) SnapshotRecords() (n int) {
	c.locked(func() { n = len(c.snapshots.snapshots) + len(c.snapshots.clones) })
	return n
}

func (s *snapshotServer) init(c *Cluster) {
	l, err := virtual.Listen("127.0.0.1:0")
	if err != nil {
		c.t.Fatalf("test server of CurveBS: %v", err)
	}
	s.cluster, s.address, s.http.Handler = c, l.Addr().String(), s
	c.running.Go(func() { _ = s.http.Serve(l) })
}

func (s *snapshotServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	query := curvesnap.Query{}
	for pair := range strings.SplitSeq(r.URL.RawQuery, "&") { // a real server decodes no escapes either
		name, value, _ := strings.Cut(pair, "=")
		query[name] = value
	}
	var answer curvesnap.Answer
	s.cluster.locked(func() {
		if !s.away && r.URL.Path == curvesnap.Path {
			answer.Code = new(s.serve(query, &answer))
		}
	})
	if answer.Code == nil {
		w.WriteHeader(http.StatusBadGateway)
		return
	} else if *answer.Code != curvesnap.OK {
		w.WriteHeader(http.StatusInternalServerError)
	}
	answer.TotalCount = len(answer.Snapshots) + len(answer.TaskInfos)
	_ = json.NewEncoder(w).Encode(answer)
}

func (s *snapshotServer) serve(q curvesnap.Query, answer *curvesnap.Answer) curvesnap.Code {
	fits := func(argument, value string) bool { return q[argument] == "" || q[argument] == value }
	switch action := curvesnap.Action(q["Action"]); action {
	case curvesnap.CreateSnapshot:
		return s.create(q, answer)
	case curvesnap.DeleteSnapshot:
		return s.remove(q)
	case curvesnap.Clone, curvesnap.Recover:
		return s.clone(q, action == curvesnap.Recover, answer)
	case curvesnap.Flatten:
		return s.flatten(q["UUID"])
	case curvesnap.CleanClone:
		s.clones = slices.DeleteFunc(s.clones, func(t *curvesnap.CloneTask) bool { return t.UUID == q["UUID"] && !needsSource(t) })
	case curvesnap.ListSnapshots:
		for _, one := range s.snapshots {
			if fits("User", one.User) && fits("File", one.File) && fits("UUID", one.UUID) {
				answer.Snapshots = append(answer.Snapshots, one.Snapshot)
			}
		}
	case curvesnap.ListClones:
		for _, t := range s.clones {
			if fits("User", t.User) && fits("Destination", t.File) && fits("Source", t.Src) && fits("UUID", t.UUID) {
				answer.TaskInfos = append(answer.TaskInfos, *t)
			}
		}
	default:
		return curvesnap.BadRequest
	}
	return curvesnap.OK
}

func needsSource(t *curvesnap.CloneTask) bool {
	return t.TaskStatus != curvesnap.CloneDone && t.TaskStatus != curvesnap.CloneFailed
}

func (s *snapshotServer) byUUID(uuid string) *snapshot {
	if i := slices.IndexFunc(s.snapshots, func(one *snapshot) bool { return one.UUID == uuid }); i >= 0 {
		return s.snapshots[i]
	}
	return nil
}

func (s *snapshotServer) taskTime() time.Duration {
	return cmp.Or(s.cluster.opts.SnapshotTime, 2*leaseTime)
}

// snapshotCancelling is the state of a snapshot that was deleted before it was finished.
const snapshotCancelling curvesnap.SnapshotStatus = 4

// create raises the volume's sn at once. Later it copies what the chunks have of writes with older numbers.
//
// While another snapshot of the volume is unfinished, the new one gets that one's number, and so its contents. A real
// server queues the new one, and does this only if it is restarted meanwhile.
func (s *snapshotServer) create(q curvesnap.Query, answer *curvesnap.Answer) curvesnap.Code {
	for _, one := range s.snapshots {
		if one.Status == curvesnap.SnapshotPending && one.User == q["User"] && one.File == q["File"] && one.Name == q["Name"] {
			answer.UUID = one.UUID
			return curvesnap.OK
		}
	}
	f := s.cluster.names.files[q["File"]]
	switch {
	case f == nil:
		return curvesnap.NotFound
	case q["User"] != f.GetOwner() && q["User"] != curvepb.Root:
		return curvesnap.OtherUser
	case f.GetState() == curvepb.StateLazyClone:
		return curvesnap.WrongState
	}
	made := &snapshot{volume: f.File, chunks: make(map[uint64]*chunk), Snapshot: curvesnap.Snapshot{UUID: rand.Text(), User: q["User"], File: q["File"],
		Name: q["Name"], SeqNum: f.GetSn(), Time: time.Now().UnixMicro(), FileLength: int64(f.GetLength()), Progress: 5, Status: curvesnap.SnapshotPending}}
	s.snapshots, answer.UUID = append(s.snapshots, made), made.UUID
	if code := s.cluster.names.snapshot(q["File"], f); code != curvepb.OK && code != curvepb.HasSnapshot {
		made.Status = curvesnap.SnapshotFailed
		return curvesnap.OK
	}
	made.SeqNum = f.snapshot.GetSn()
	s.cluster.after(s.taskTime(), func() {
		defer s.cluster.names.dropSnapshot(f)
		if made.Status == snapshotCancelling {
			s.snapshots = slices.DeleteFunc(s.snapshots, func(one *snapshot) bool { return one == made })
			return
		}
		for off, chunks := range f.segments {
			for i, c := range chunks {
				ch := s.cluster.store.chunks[c.GetId()]
				for ch != nil && ch.sn > made.SeqNum {
					ch = ch.before
				}
				if ch != nil {
					made.chunks[off+uint64(i)*chunkSize] = ch.clone()
				}
			}
		}
		made.Status, made.Progress = curvesnap.SnapshotDone, 100
		if s.s3Broken {
			made.Status = curvesnap.SnapshotFailed
		}
	})
	return curvesnap.OK
}

func (s *snapshotServer) remove(q curvesnap.Query) curvesnap.Code {
	found := s.byUUID(q["UUID"])
	switch {
	case found == nil:
	case found.User != q["User"]:
		return curvesnap.OtherUser
	case slices.ContainsFunc(s.clones, func(t *curvesnap.CloneTask) bool { return t.Src == found.UUID && needsSource(t) }):
		return curvesnap.HasClones
	case found.Status == curvesnap.SnapshotPending:
		found.Status = snapshotCancelling
		return curvesnap.OK
	}
	s.snapshots = slices.DeleteFunc(s.snapshots, func(one *snapshot) bool { return one == found })
	return curvesnap.OK
}

// clone makes a lazy clone of a snapshot, in the place of an existing volume if it replaces.
func (s *snapshotServer) clone(q curvesnap.Query, replaces bool, answer *curvesnap.Answer) curvesnap.Code {
	names, at := &s.cluster.names, q["Destination"]
	source, old := s.byUUID(q["Source"]), names.files[at]
	for _, t := range s.clones { // whatever its source was
		if !replaces && t.File == at && t.Time == int64(old.described().GetCreated()) && old != nil {
			answer.UUID = t.UUID
			return curvesnap.OK
		}
	}
	switch {
	case old != nil && !replaces:
		return curvesnap.Exists
	case source == nil, old == nil && replaces:
		return curvesnap.NotFound
	case source.Status != curvesnap.SnapshotDone:
		return curvesnap.BadSnapshot
	case source.User != q["User"]:
		return curvesnap.OtherUser
	}
	task := &curvesnap.CloneTask{UUID: rand.Text(), User: q["User"], File: at, Src: source.UUID, TaskStatus: curvesnap.CloneFailed}
	s.clones = append(s.clones, task)
	if s.s3Broken || names.files[path.Dir(at)] == nil || replaces && names.checkMovable(at) != curvepb.OK {
		return curvesnap.Internal
	}
	if replaces {
		old.PathBeforeDeletion = &at
		names.move(at, fmt.Sprintf("%s/%s-%d", curvepb.RecycleBin, old.GetName(), old.GetId()))
	}
	f := names.add(at, q["User"], curvepb.TypeVolume)
	f.Length, f.State, f.Sn = new(uint64(source.FileLength)), new(int32(curvepb.StateLazyClone)), new(old.described().GetSn()+1)
	f.StripeUnit, f.StripeCount = source.volume.StripeUnit, source.volume.StripeCount
	for off, ch := range source.chunks {
		names.allocate(f, off-off%segmentSize)
		copied := ch.clone()
		copied.sn, copied.before, s.cluster.store.chunks[names.chunkAt(at, off)] = 1, nil, copied
	}
	task.TaskStatus, task.Time, answer.UUID = curvesnap.CloneLazy, int64(f.GetCreated()), task.UUID
	return curvesnap.OK
}

func (s *snapshotServer) flatten(uuid string) curvesnap.Code {
	i := slices.IndexFunc(s.clones, func(t *curvesnap.CloneTask) bool { return t.UUID == uuid })
	if i < 0 {
		return curvesnap.NotFound
	}
	if task := s.clones[i]; task.TaskStatus == curvesnap.CloneLazy {
		task.TaskStatus, task.Progress = curvesnap.CloneCopying, 5
		s.cluster.after(s.taskTime()/10, func() {
			task.TaskStatus = curvesnap.CloneFailed
			if f := s.cluster.names.files[task.File]; f != nil {
				f.State, task.TaskStatus, task.Progress = new(int32(curvepb.StateFlattened)), curvesnap.CloneDone, 100
			}
		})
	}
	return curvesnap.OK
}
