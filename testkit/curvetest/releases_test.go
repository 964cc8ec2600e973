package curvetest

import (
	"cmp"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend/curvebs/brpc"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvesnap"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

var record = flag.String("record", "", "write the answers of the real cluster to testdata, as those of this `release`")

// One script asks for all that differs between releases, and goes through the calls of the snapshot server.
// testdata has the answers of v1.2.6 and of commit 46d4b59, whose chunk file pools were full of Stale.
func TestReleasesAnswerAsTheRealOnesDid(t *testing.T) {
	fileOf := func(release string) string { return "testdata/answers-" + release + ".txt" }
	if *record != "" {
		if err := os.WriteFile(fileOf(*record), []byte(interview(t, Real(), RealSnapshotServer())), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	for _, release := range []string{"1.2.6", "2.8"} {
		want, err := os.ReadFile(fileOf(release))
		virtual.Run(t, func(t *testing.T) {
			c := Start(t, Options{Release: release})
			if got := interview(t, c.MDS(), c.SnapshotServer()); got != string(want) {
				t.Errorf("%s answers\n%s\nbut the real one (%v)\n%s", release, got, err, want)
			}
		})
	}
}

// interviewer makes calls as root, and notes their answers.
type interviewer struct {
	Tools
	notes  strings.Builder
	volume string
}

func interview(t *testing.T, mds []string, snapshotServer string) string {
	i := &interviewer{Tools: Tools{t, mds}, volume: "/" + rand.Text()}
	i.askMDS()
	i.askChunkserver()
	i.askSnapshotServer(snapshotServer)
	return i.notes.String()
}

func (i *interviewer) note(question string, answer ...any) {
	fmt.Fprintln(&i.notes, append([]any{question + ":"}, answer...)...)
}

// ask returns the status of a call, or the code with which it was refused.
func (i *interviewer) ask(addresses []string, call *brpc.Call) int32 {
	call.Response = cmp.Or[proto.Message](call.Response, new(curvepb.StatusResponse))
	code, err := i.try(addresses, call)
	if refusal, refused := errors.AsType[*brpc.RemoteError](err); refused {
		return refusal.Code
	} else if err != nil {
		i.T.Fatal(err)
	}
	return code
}

func (i *interviewer) askMDS() {
	for _, method := range []brpc.Method{curvepb.IncreaseEpoch, curvepb.RecoverFile, curvepb.SetLimit, curvepb.ListPoolsets, curvepb.QueryFlatten, curvepb.FreeSegment} {
		i.note("an empty "+method.Name, i.ask(i.MDS, &brpc.Call{Method: method, Request: new(curvepb.ClusterRequest)}))
	}
	create := func(suffix string, r *curvepb.CreateRequest) int32 {
		r.Path, r.Type, r.Length = new(i.volume+suffix), new(int32(curvepb.TypeVolume)), new(uint64(minLength))
		return i.ask(i.MDS, &brpc.Call{Method: curvepb.CreateFile, Request: r})
	}
	i.note("create", create("", &curvepb.CreateRequest{}))
	i.note("create with 128 stripes", create("-wide", &curvepb.CreateRequest{StripeUnit: new(uint64(64 << 10)), StripeCount: new(uint64(128))}))
	i.note("create in an unknown poolset", create("-tape", &curvepb.CreateRequest{Poolset: new("tape")}))
	var open curvepb.OpenResponse
	i.call(i.MDS, &brpc.Call{Method: curvepb.OpenFile, Request: &curvepb.OpenRequest{Path: &i.volume}, Response: &open})
	i.note("lease, block size, limits", open.Lease.GetMicroseconds(), open.File.GetBlockSize(), len(open.File.GetLimits().GetLimits()))
}

func (i *interviewer) askChunkserver() {
	var segment curvepb.SegmentResponse
	var copysets curvepb.CopysetsResponse
	i.call(i.MDS, &brpc.Call{Method: curvepb.GetSegment, Request: &curvepb.SegmentRequest{Path: &i.volume, Offset: new(uint64(0)), Allocate: new(true)}, Response: &segment})
	inPool, chunk := segment.Segment.Pool, segment.Segment.Chunks[0]
	i.call(i.MDS, &brpc.Call{Method: curvepb.GetCopysets, Request: &curvepb.CopysetsRequest{Pool: inPool, Copysets: []uint32{*chunk.Copyset}}, Response: &copysets})
	data := make([]byte, blockSize)
	send := func(op int32, id uint64, off uint32, index *uint64) *curvepb.ChunkResponse {
		answer := new(curvepb.ChunkResponse)
		for _, s := range copysets.Copysets[0].Chunkservers {
			call := &brpc.Call{Method: curvepb.ReadChunk, Response: answer, Into: data, Request: &curvepb.ChunkRequest{
				Op: &op, Pool: inPool, Copyset: chunk.Copyset, Chunk: &id, Offset: &off, Size: new(uint32(blockSize)), Sn: new(uint64(1)), AppliedIndex: index}}
			if op == curvepb.OpWrite {
				call.Method, call.Payload, call.Into = curvepb.WriteChunk, data, nil
			}
			if i.ask([]string{fmt.Sprint(s.GetIp(), ":", s.GetPort())}, call) != curvepb.Redirected {
				break
			}
		}
		return answer
	}
	written := send(curvepb.OpWrite, *chunk.Id, 0, nil).GetAppliedIndex()
	read := func(what string, id uint64, index *uint64) {
		answer := send(curvepb.OpRead, id, chunkSize/2, index)
		i.note("status and entries since the write, for a read "+what, answer.GetStatus(), answer.GetAppliedIndex()-written)
	}
	const missing = 1 << 39
	read("with its index", *chunk.Id, &written)
	i.note("a byte beside the write", data[0])
	read("without an index", *chunk.Id, nil)
	read("with a later index", *chunk.Id, new(written+100))
	read("of a missing chunk without an index", missing, nil)
	read("of a missing chunk with index 0", missing, new(uint64(0)))
}

func (i *interviewer) askSnapshotServer(address string) {
	client := curvesnap.New(curvepb.Root, virtual.Dial)
	ask := func(what string, action curvesnap.Action, q curvesnap.Query) curvesnap.Answer {
		answer, err := client.Call(i.T.Context(), address, action, q)
		code, refused := errors.AsType[curvesnap.Code](err)
		if err != nil && !refused {
			i.T.Fatal(err)
		} else if what != "" {
			i.note(string(action)+" "+what, int(code))
		}
		return answer
	}
	cloneTo := func(source, destination string) curvesnap.Query {
		return curvesnap.Query{"Source": source, "Destination": destination, "Lazy": "true"}
	}
	describe := func(task curvesnap.Query) {
		var answer curvepb.FileResponse
		t := ask("", curvesnap.ListClones, task).TaskInfos[0]
		i.call(i.MDS, &brpc.Call{Method: curvepb.GetFileInfo, Request: &curvepb.FileRequest{Path: &t.File}, Response: &answer})
		f := answer.File
		i.note("task status, volume state, sn, has a source, has the task's time", t.TaskStatus, f.GetState(), f.GetSn(), f.GetCloneSource() != "", int64(f.GetCreated()) == t.Time)
	}
	ask("of no volume", curvesnap.CreateSnapshot, curvesnap.Query{"File": i.volume + "-none", "Name": "s"})
	ask("of an escaped path", curvesnap.CreateSnapshot, curvesnap.Query{"File": fmt.Sprintf("/%%%X%s", i.volume[1], i.volume[2:]), "Name": "s"})
	ask("as another user", curvesnap.CreateSnapshot, curvesnap.Query{"File": i.volume, "Name": "s", "User": "other"})
	s := curvesnap.Query{"File": i.volume, "Name": "s"}
	s["UUID"] = ask("of a volume", curvesnap.CreateSnapshot, s).UUID
	i.note("it is the same snapshot", ask("again", curvesnap.CreateSnapshot, s).UUID == s["UUID"])
	ask("while it is made", curvesnap.Clone, cloneTo(s["UUID"], i.volume+"-clone"))
	for ask("", curvesnap.ListSnapshots, s).Snapshots[0].Status == curvesnap.SnapshotPending {
		time.Sleep(time.Second)
	}
	made := ask("", curvesnap.ListSnapshots, s).Snapshots[0]
	i.note("snapshot status, sn, length, progress", made.Status, made.SeqNum, made.FileLength, made.Progress)

	ask("of nothing to a directory", curvesnap.Clone, cloneTo("/none", curvepb.RecycleBin))
	ask("of nothing to a free name", curvesnap.Clone, cloneTo("/none", i.volume+"-none"))
	ask("into a missing directory", curvesnap.Clone, cloneTo(made.UUID, i.volume+"-none/clone"))
	task := curvesnap.Query{"UUID": ask("of the snapshot", curvesnap.Clone, cloneTo(made.UUID, i.volume+"-clone")).UUID}
	describe(task)
	ask("of a lazy clone", curvesnap.CreateSnapshot, curvesnap.Query{"File": i.volume + "-clone", "Name": "s"})
	ask("with a lazy clone", curvesnap.DeleteSnapshot, s)
	for ask("of the clone", curvesnap.Flatten, task); ask("", curvesnap.ListClones, task).TaskInfos[0].TaskStatus == curvesnap.CloneCopying; {
		time.Sleep(time.Second)
	}
	describe(task)
	i.Hold(i.volume)
	ask("of an open volume", curvesnap.Recover, cloneTo(made.UUID, i.volume))
	i.Release(i.volume)
	describe(curvesnap.Query{"UUID": ask("of a closed volume", curvesnap.Recover, cloneTo(made.UUID, i.volume)).UUID})
	s = curvesnap.Query{"File": i.volume + "-clone", "Name": "s"}
	s["UUID"] = ask("of a flattened clone", curvesnap.CreateSnapshot, s).UUID
	ask("while it is made", curvesnap.DeleteSnapshot, s)
}
