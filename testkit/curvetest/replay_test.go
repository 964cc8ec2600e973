package curvetest

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/hex"
	"encoding/json"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend/curvebs/brpc"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// exchange is a line of testdata/exchanges.jsonl: a call that was made to the servers of opencurve/curve
// 46d4b59, with one MDS at port 6666 and chunkservers from port 8200 on. The frames lack their payloads.
type exchange struct {
	Name, To, Method string
	At               int64 `json:"at_us"`
	Request          frame `json:"request_hex"`
	Answer           frame `json:"answer_hex"`
	RequestPayload   runs  `json:"request_payload"`
	AnswerPayload    runs  `json:"answer_payload"`
}

type frame string

// runs are pairs of a byte and how often it occurs.
type runs [][2]int

func (r runs) bytes() (all []byte) {
	for _, run := range r {
		all = append(all, bytes.Repeat([]byte{byte(run[0])}, run[1])...)
	}
	return all
}

func (f frame) bytes() []byte {
	b, _ := hex.DecodeString(string(f))
	return b
}

func (f frame) decode(t *testing.T) (*brpc.Meta, []byte) {
	meta := new(brpc.Meta)
	message, err := brpc.ReadFrame(bufio.NewReader(bytes.NewReader(f.bytes())), meta)
	if err != nil {
		t.Fatal(err)
	}
	return meta, message
}

// exchanges returns the recordings in the order in which their requests were sent.
func exchanges(t *testing.T) (all []exchange) {
	text, err := os.ReadFile("testdata/exchanges.jsonl")
	if err != nil {
		t.Fatal(err)
	}
	for line := range bytes.Lines(text) {
		var e exchange
		if err := json.Unmarshal(line, &e); err != nil {
			t.Fatal(err)
		}
		all = append(all, e)
	}
	slices.SortStableFunc(all, func(a, b exchange) int { return cmp.Compare(a.At, b.At) })
	return all
}

// messages has the request and the answer of each method that the client calls.
var messages = map[string][2]proto.Message{
	"GetClusterInfo":               {&curvepb.ClusterRequest{}, &curvepb.ClusterResponse{}},
	"GetChunkServerListInCopySets": {&curvepb.CopysetsRequest{}, &curvepb.CopysetsResponse{}},
	"CreateFile":                   {&curvepb.CreateRequest{}, &curvepb.StatusResponse{}},
	"GetFileInfo":                  {&curvepb.FileRequest{}, &curvepb.FileResponse{}},
	"IncreaseFileEpoch":            {&curvepb.FileRequest{}, &curvepb.FileResponse{}},
	"ListDir":                      {&curvepb.FileRequest{}, &curvepb.ListResponse{}},
	"ExtendFile":                   {&curvepb.ExtendRequest{}, &curvepb.StatusResponse{}},
	"DeleteFile":                   {&curvepb.DeleteRequest{}, &curvepb.StatusResponse{}},
	"RecoverFile":                  {&curvepb.DeleteRequest{}, &curvepb.StatusResponse{}},
	"RenameFile":                   {&curvepb.RenameRequest{}, &curvepb.StatusResponse{}},
	"UpdateFileThrottleParams":     {&curvepb.LimitRequest{}, &curvepb.StatusResponse{}},
	"OpenFile":                     {&curvepb.OpenRequest{}, &curvepb.OpenResponse{}},
	"RefreshSession":               {&curvepb.RefreshRequest{}, &curvepb.RefreshResponse{}},
	"CloseFile":                    {&curvepb.CloseRequest{}, &curvepb.StatusResponse{}},
	"FindFileMountPoint":           {&curvepb.PathRequest{}, &curvepb.ClientsResponse{}},
	"GetAllocatedSize":             {&curvepb.PathRequest{}, &curvepb.AllocatedResponse{}},
	"GetOrAllocateSegment":         {&curvepb.SegmentRequest{}, &curvepb.SegmentResponse{}},
	"GetLeader":                    {&curvepb.LeaderRequest{}, &curvepb.LeaderResponse{}},
	"ReadChunk":                    {&curvepb.ChunkRequest{}, &curvepb.StatusResponse{}},
	"ReadChunkSnapshot":            {&curvepb.ChunkRequest{}, &curvepb.StatusResponse{}},
	"WriteChunk":                   {&curvepb.ChunkRequest{}, &curvepb.StatusResponse{}},
	"UpdateEpoch":                  {&curvepb.EpochRequest{}, &curvepb.StatusResponse{}},
}

func TestOurMessagesAreThoseOfTheRecordings(t *testing.T) {
	for _, e := range exchanges(t) {
		types, used := messages[e.Method]
		answerMeta, answer := e.Answer.decode(t)
		if !used || answerMeta.GetResponse().GetCode() != 0 {
			continue
		}
		if err := proto.Unmarshal(answer, types[1].ProtoReflect().New().Interface()); err != nil {
			t.Errorf("%s: the answer: %v", e.Name, err)
		}
		meta, encoded := e.Request.decode(t)
		request := types[0].ProtoReflect().New().Interface()
		if err := proto.Unmarshal(encoded, request); err != nil || len(request.ProtoReflect().GetUnknown()) > 0 {
			t.Errorf("%s: the request is %v, %v", e.Name, request, err)
		}
		method := brpc.Method{Service: meta.Request.GetService(), Name: e.Method}
		ours, err := brpc.AppendRequest(nil, method, meta.GetCallId(), request, e.RequestPayload.bytes())
		if err != nil {
			t.Fatalf("%s: %v", e.Name, err)
		}
		ourMeta, ourEncoded := frame(hex.EncodeToString(ours)).decode(t)
		again := request.ProtoReflect().New().Interface()
		if err := proto.Unmarshal(ourEncoded, again); err != nil || !proto.Equal(again, request) || !proto.Equal(ourMeta, meta) {
			t.Errorf("%s: we send %v %v, the recording has %v %v", e.Name, ourMeta, again, meta, request)
		}
	}
}

// unmodelled are the recordings of calls that the client does not make.
func unmodelled(e exchange) bool {
	return e.Method == "GetChunkInfo" || e.Method == "ReadChunkSnapshot" && strings.HasPrefix(e.Name, "snapshot-")
}

// Every recorded request is sent as it was, at its time.
func TestAnswersAreThoseOfTheRealServers(t *testing.T) {
	all := slices.DeleteFunc(exchanges(t), unmodelled)
	virtual.Run(t, func(t *testing.T) {
		time.Sleep(time.Until(time.UnixMicro(all[0].At)))
		r := &replay{Cluster: Start(t, Options{}), t: t}
		r.Tools = Tools{t, r.Cluster.MDS()}
		before := r.unrecorded()
		var answers sync.WaitGroup
		for _, e := range all {
			time.Sleep(time.Until(time.UnixMicro(e.At)))
			if prepare := before[e.Name]; prepare != nil {
				prepare()
			}
			answered := make(chan struct{})
			answers.Go(func() { r.play(e); close(answered) })
			select {
			case <-answered:
			case <-time.After(5 * time.Millisecond): // its answer comes after later calls
			}
		}
		answers.Wait()
	})
}

type replay struct {
	*Cluster
	Tools
	t *testing.T
}

func (r *replay) play(e exchange) {
	address := r.Cluster.MDS()[0]
	if i := slices.Index([]string{"127.0.0.1:8200", "127.0.0.1:8201", "127.0.0.1:8202"}, e.To); i >= 0 {
		address = r.Chunkserver(i)
	}
	conn, err := virtual.Dial(r.t.Context(), address)
	if err != nil {
		r.t.Errorf("%s: %v", e.Name, err)
		return
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	_, _ = conn.Write(append(e.Request.bytes(), e.RequestPayload.bytes()...))
	var meta brpc.Meta
	in := bufio.NewReader(conn)
	message, err := brpc.ReadFrame(in, &meta)
	if err != nil {
		r.t.Errorf("%s: %v", e.Name, err)
		return
	}
	wantMeta, wantMessage := e.Answer.decode(r.t)
	if got, want := summary(e.Method, &meta, message), summary(e.Method, wantMeta, wantMessage); !slices.Equal(got, want) {
		r.t.Errorf("%s: code, status and numbers are %v, but the real ones %v", e.Name, got, want)
	}
	payload := make([]byte, meta.GetPayloadSize())
	if _, err := io.ReadFull(in, payload); err != nil || !bytes.Equal(payload, e.AnswerPayload.bytes()) {
		r.t.Errorf("%s: the payload of %d bytes is not %v (%v)", e.Name, len(payload), e.AnswerPayload, err)
	}
}

// summary returns the code and status of an answer, and the numbers in it that do not depend on ids or times.
func summary(method string, meta *brpc.Meta, message []byte) []uint64 {
	numbers := []uint64{uint64(meta.GetResponse().GetCode())}
	answer := cmp.Or[proto.Message](messages[method][1], &curvepb.StatusResponse{}).ProtoReflect().New().Interface()
	_ = proto.Unmarshal(message, answer)
	if a, ok := answer.(interface{ GetStatus() int32 }); ok {
		numbers = append(numbers, uint64(a.GetStatus()))
	}
	switch a := answer.(type) {
	case interface{ GetFile() *curvepb.File }:
		f := a.GetFile()
		numbers = append(numbers, f.GetLength(), f.GetSn(), f.GetEpoch(), uint64(f.GetState()), uint64(f.GetChunkSize()), uint64(f.GetSegmentSize()))
	case *curvepb.ListResponse:
		numbers = append(numbers, uint64(len(a.Files)))
	case *curvepb.ClientsResponse:
		for _, c := range a.Clients {
			numbers = append(numbers, uint64(c.GetPort()))
		}
	case *curvepb.AllocatedResponse:
		numbers = append(numbers, a.GetBytes())
	case *curvepb.SegmentResponse:
		numbers = append(numbers, a.GetSegment().GetOffset(), uint64(len(a.GetSegment().GetChunks())))
	}
	return numbers
}

func (r *replay) create(paths ...string) {
	r.locked(func() {
		for _, at := range paths {
			r.names.add(at, "curve", curvepb.TypeVolume).Length = new(uint64(minLength))
		}
	})
}

func (r *replay) tell(chunkserver int, id, epoch uint64) {
	r.locked(func() { r.store.servers[chunkserver].epochs[id] = epoch })
}

// fill writes blocks at the start of a chunk.
func (r *replay) fill(chunk uint64, value byte, blocks int) {
	r.locked(func() {
		r.store.write(&curvepb.ChunkRequest{Chunk: &chunk, Sn: new(uint64(1)), Size: new(uint32(blocks * blockSize))},
			bytes.Repeat([]byte{value}, blocks*blockSize))
	})
}

// unrecorded returns what was done before each recording, and is not recorded itself.
func (r *replay) unrecorded() map[string]func() {
	var stop, deliver func()
	return map[string]func(){
		"leader-asked-of-leader":                     func() { r.Lead(2, 2); r.Lead(0, 3) },
		"epoch-write-old-at-follower":                func() { r.tell(0, 3, 2) },
		"epoch-write-old-after-restart":              func() { r.Kill(2); r.Restart(2); r.Lead(2, 2) },
		"missed-new-owner-writes":                    func() { r.RaiseEpoch("/vol"); r.tell(2, 3, 3) },
		"missed-old-owner-accepted-by-untold-leader": func() { r.Lead(0) },
		"deallocate":                                 func() { r.fill(65, 209, 1); r.tell(0, 3, 3) },
		"rename-onto-existing-guarded":               func() { r.create("/r1", "/r2", "/r3") },
		"purge-as-owner":                             func() { r.Remove("/r3") },
		"refresh-version-devel":                      func() { r.create("/snap"); r.fill(257, 17, 1); r.allocate("/snap") },
		"snapshot-create":                            func() { r.locked(func() { clear(r.names.clients) }) },
		"clone-create":                               func() { r.create("/src"); r.fill(r.allocate("/src"), 85, 2) },
		"mountpoint-of-libcurve":                     func() { r.create("/inter", "/race"); r.Hold("/inter") },
		"epoch-write-after-libcurve-raised-it":       func() { r.tell(0, 18, 3) },
		"late-old-write-acknowledged-after-fence":    func() { r.HoldLogs(true) },
		"late-read-again":                            func() { r.HoldLogs(false) },
		"redirected-after-proposal":                  func() { r.Hang(1); r.Hang(2) },
		"leader-unknown":                             func() { time.Sleep(electionTime) },
		"redirected-yet-applied":                     func() { r.Resume(1); r.Resume(2); r.Lead(1) },
		"read-length-0-old-epoch":                    func() { r.Lead(2) },
		"write-while-mds-is-down":                    func() { r.Lead(0); r.Hold("/race"); r.FailMDS(false) },
		"mountpoint-after-mds-restart":               func() { time.Sleep(mdsFailover) },
		"hung-old-leader-answers-after-waking":       func() { r.Hang(0) },
		"hung-newer-write":                           func() { r.Lead(1) },
		"hung-read":                                  func() { r.Resume(0) },
		"delayed-old-copy":                           func() { r.Lead(0); stop, deliver = r.DelayWrites(0) },
		"delayed-newer-write":                        func() { stop() },
		"delayed-read":                               func() { deliver() },
		"delayed-fenced-old-copy":                    func() { stop, deliver = r.DelayWrites(0) },
		"delayed-fenced-newer-write":                 func() { stop(); r.tell(0, 19, 3) },
		"delayed-fenced-read":                        func() { deliver() },
		"write-overload":                             func() { r.SetOverloaded(0, true) },
	}
}

// allocate allocates the first segment of a volume, and returns its first chunk.
func (r *replay) allocate(at string) (chunk uint64) {
	r.callMDS(curvepb.GetSegment, &curvepb.SegmentRequest{Path: &at, Offset: new(uint64(0)), Allocate: new(true)})
	r.locked(func() { chunk = r.names.chunkAt(at, 0) })
	return chunk
}
