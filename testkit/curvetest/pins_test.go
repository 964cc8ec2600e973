package curvetest

import (
	"crypto/rand"
	"os"
	"testing"

	"github.com/opencurve/curve-nbd/backend/curvebs/brpc"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// This script has the calls on which the lockout of Curve's client and the snapshots at the MDS rest. testdata has the
// answers of v1.2.6 and of commit 46d4b59.
func TestEpochsAndSnapshotsAnswerAsTheRealOnesDid(t *testing.T) {
	fileOf := func(release string) string { return "testdata/pins-" + release + ".txt" }
	script := func(t *testing.T, mds []string) string {
		i := &interviewer{Tools: Tools{t, mds}, volume: "/" + rand.Text()}
		i.Create(i.volume)
		i.askAboutEpochs()
		i.askAboutSnapshots()
		return i.notes.String()
	}
	if *record != "" {
		if err := os.WriteFile(fileOf(*record), []byte(script(t, Real())), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	for _, release := range []string{"1.2.6", "2.8"} {
		want, err := os.ReadFile(fileOf(release))
		virtual.Run(t, func(t *testing.T) {
			if got := script(t, Start(t, Options{Release: release}).MDS()); got != string(want) {
				t.Errorf("%s answers\n%s\nbut the real one (%v)\n%s", release, got, err, want)
			}
		})
	}
}

func (i *interviewer) askAboutEpochs() {
	early := i.Open(i.volume)
	i.RaiseEpoch(i.volume)
	i.RaiseEpoch(i.volume)
	late := i.Open(i.volume)
	_, servers := i.locate(i.volume, 0)
	probe := func(epoch uint64) int32 {
		return i.ask(servers, &brpc.Call{Method: curvepb.WriteChunk, Request: &curvepb.ChunkRequest{Op: new(int32(curvepb.OpWrite)),
			Pool: new(uint32(0)), Copyset: new(uint32(0)), Chunk: new(uint64(0)), Offset: new(uint32(1)), Size: new(uint32(0)), FileId: late.file.Id, Epoch: &epoch}})
	}
	i.note("empty writes at offset 1 with the epochs 1 and 2, before any is told", probe(1), probe(2))
	for epoch := uint64(1); epoch <= 2; epoch++ {
		for _, s := range servers {
			i.call([]string{s}, &brpc.Call{Method: curvepb.UpdateEpoch, Request: &curvepb.EpochRequest{FileId: late.file.Id, Epoch: &epoch}, Response: new(curvepb.StatusResponse)})
		}
		i.note("the same once the chunkservers have", epoch, probe(1), probe(2))
		i.note("writes of a client without an epoch, and of one with 2", early.Put(0, 1), late.Put(0, 1))
	}
}

func (i *interviewer) askAboutSnapshots() {
	client, stale := i.Open(i.volume), i.Open(i.volume)
	sns := func(chunk int64) []uint64 {
		var answer curvepb.ChunkInfoResponse
		r, servers := i.locate(i.volume, chunk*chunkSize)
		i.atLeader(servers, func() *brpc.Call {
			return &brpc.Call{Method: curvepb.GetChunkInfo, Request: &curvepb.ChunkInfoRequest{Pool: r.Pool, Copyset: r.Copyset, Chunk: r.Chunk}, Response: &answer}
		})
		return answer.Sns
	}
	read := func(chunk int64, sn uint64) [2]int32 {
		data := make([]byte, blockSize)
		r, servers := i.locate(i.volume, chunk*chunkSize)
		r.Op, r.Sn = new(int32(curvepb.OpReadSnapshot)), &sn
		code := i.atLeader(servers, func() *brpc.Call {
			return &brpc.Call{Method: curvepb.ReadSnapshot, Request: r, Response: new(curvepb.ChunkResponse), Into: data}
		})
		return [2]int32{code, int32(data[0])}
	}
	create := func(what string) {
		var answer curvepb.FileResponse
		code := i.ask(i.MDS, &brpc.Call{Method: curvepb.CreateSnapshot, Request: &curvepb.FileRequest{Path: &i.volume}, Response: &answer})
		i.note("status, sn of the snapshot and of the volume after a snapshot "+what, code, answer.GetFile().GetSn(), i.describe(i.volume).GetSn())
	}
	remove := func(sn uint64) int32 {
		return i.ask(i.MDS, &brpc.Call{Method: curvepb.DeleteSnapshot, Request: &curvepb.DeleteSnapshotRequest{Path: &i.volume, Sn: &sn}})
	}
	client.Put(chunkSize, 1)
	i.note("there is a snapshot; deleting one", i.HasSnapshot(i.volume), remove(1))
	create("of the volume")
	create("of it again")
	i.callMDS(curvepb.RefreshSession, &curvepb.RefreshRequest{Path: &i.volume, Token: new(""), Version: new("0.0.0"), Ip: new("0.0.0.0"), Port: new(uint32(1))})
	create("beside a client of version 0.0.0")
	i.callMDS(curvepb.CloseFile, &curvepb.CloseRequest{Path: &i.volume, Token: new(""), Ip: new("0.0.0.0"), Port: new(uint32(1))})
	i.note("there is a snapshot; deleting another", i.HasSnapshot(i.volume), remove(2))
	client.Refresh()
	client.Put(0, 2)
	client.Put(2*chunkSize, 2)
	i.note("sns of a chunk that is overwritten, untouched, new and missing", sns(0), sns(1), sns(2), sns(3))
	i.note("reading them with sn 1", read(0, 1), read(1, 1), read(2, 1), read(3, 1))
	i.note("writing the first two with sn 1", stale.Put(0, 3), stale.Put(chunkSize, 3))
	i.DeleteSnapshot(i.volume)
	i.note("sns after the deletion", sns(0), sns(1), sns(2), sns(3))
	i.note("reading them with sn 1", read(0, 1), read(1, 1))
	i.note("writing the untouched and the missing one with sn 1", stale.Put(chunkSize, 4), stale.Put(3*chunkSize, 4))
	create("after the deletion")
	i.note("writing the untouched one with the snapshot's sn", client.Put(chunkSize, 5), sns(1), read(1, 1), read(1, 2))
	i.DeleteSnapshot(i.volume)
	client.Close()
}
