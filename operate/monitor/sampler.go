package monitor

// This file keeps the load of volumes for 15 minutes, by the second.
//
// Each gateway feeds a Sampler of its own, and in a cluster also the Sampler of every MDS. The figures are in memory
// only, so they cost no raft entry, survive a failover, and need no quorum.

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
)

const (
	// keptSeconds is the length of a history.
	keptSeconds = 15 * 60
	// maxHistories bounds the volumes that have a history, of 25 KB each. They are the first to have IO, and any that a
	// viewer asks for.
	maxHistories = 500
	// maxReportBytes bounds the last reports of all gateways together.
	maxReportBytes = 32 << 20
	// idleEvery is the time between two reports without IO, in seconds.
	idleEvery = 5
)

// Sampler implements pb.RatesServer.
type Sampler struct {
	pb.UnimplementedRatesServer

	// mu guards the fields below.
	mu        sync.Mutex
	gateways  map[string]heard
	bytes     int // the sum over gateways. Invariant: bytes <= maxReportBytes
	total     *history
	histories map[string]*history
	swept     int64
}

type heard struct {
	report *pb.LoadReport
	second int64
	bytes  int
}

// NewSampler returns an empty Sampler.
func NewSampler() *Sampler {
	return &Sampler{gateways: map[string]heard{}, histories: map[string]*history{}, total: newHistory(time.Now().Unix())}
}

// ReportLoad keeps r, which must not change afterwards.
func (s *Sampler) ReportLoad(_ context.Context, r *pb.LoadReport) (*pb.ReportLoadReply, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.sweep()
	last, h := s.gateways[string(r.Owner)], heard{r, now, proto.Size(r)}
	if s.bytes+h.bytes-last.bytes > maxReportBytes {
		return nil, fmt.Errorf("%w: the load reports of all gateways exceed %d bytes", backend.ErrOverload, maxReportBytes)
	}
	if next := last.second + 1; next == now-1 || next == now+1 { // jitter must neither skip a second nor count it twice
		h.second = next
	}
	s.gateways[string(r.Owner)], s.bytes = h, s.bytes+h.bytes-last.bytes
	s.total.add(h.second, r.Total)
	for _, v := range r.Volumes {
		if v.Load != nil && s.histories[string(v.Name)] == nil && len(s.histories) < maxHistories {
			s.histories[string(v.Name)] = newHistory(h.second)
		}
		s.histories[string(v.Name)].add(h.second, v.Load)
	}
	return &pb.ReportLoadReply{}, nil
}

// sweep drops what is outdated, and returns the present second.
func (s *Sampler) sweep() int64 {
	now := time.Now().Unix()
	if now == s.swept {
		return now
	}
	s.swept = now
	maps.DeleteFunc(s.histories, func(_ string, h *history) bool { return now-max(h.last, h.asked) > keptSeconds })
	for owner, h := range s.gateways {
		if age := now - h.second; age > 3*idleEvery || age > 3 && h.report.Total != nil {
			delete(s.gateways, owner)
			s.bytes -= h.bytes
		}
	}
	return now
}

// ListLoads returns the last report of each gateway that still reports.
func (s *Sampler) ListLoads(context.Context, *pb.ListLoadsRequest) (*pb.LoadList, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sweep()
	list := new(pb.LoadList)
	for _, h := range s.gateways {
		list.Gateways = append(list.Gateways, h.report)
	}
	return list, nil
}

// GetLoadHistory leaves out the last two seconds, for which reports may still arrive.
func (s *Sampler) GetLoadHistory(_ context.Context, req *pb.LoadHistoryRequest) (*pb.LoadHistory, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now, h := s.sweep(), s.total
	if name := string(req.Volume); name != "" {
		if s.histories[name] == nil {
			s.makeRoom()
			s.histories[name] = newHistory(now)
		}
		h = s.histories[name]
		h.asked = now
	}
	found := &pb.LoadHistory{First: max(min(req.After, now)+1, h.first, now+2-keptSeconds)}
	for second := found.First; second <= now-2; second++ {
		found.Loads = append(found.Loads, h.at(second))
	}
	return found, nil
}

// makeRoom drops the history that was viewed least recently, if there are maxHistories.
func (s *Sampler) makeRoom() {
	if len(s.histories) < maxHistories {
		return
	}
	oldest := ""
	for name, h := range s.histories {
		if oldest == "" || h.asked < s.histories[oldest].asked {
			oldest = name
		}
	}
	delete(s.histories, oldest)
}

// history is a ring of loads. The seconds after last had no IO.
type history struct {
	first, last, asked int64
	ring               [keptSeconds][7]float32
}

func newHistory(now int64) *history { return &history{first: now, last: now} }

func (h *history) add(second int64, l *pb.Load) {
	if h == nil || l == nil {
		return
	}
	if second < h.last-2 { // the clock was set back
		*h = history{first: second, last: second}
	}
	for h.last = max(h.last, second-keptSeconds); h.last < second; h.last++ {
		h.ring[(h.last+1)%keptSeconds] = [7]float32{}
	}
	l = sumLoads(h.at(second), l)
	h.ring[second%keptSeconds] = [7]float32{l.Reads, l.Writes, l.ReadBytes, l.WriteBytes, l.P99Seconds, l.SlowestSeconds, l.Queue}
}

func (h *history) at(second int64) *pb.Load {
	if second > h.last {
		return &pb.Load{}
	}
	v := h.ring[second%keptSeconds]
	return &pb.Load{Reads: v[0], Writes: v[1], ReadBytes: v[2], WriteBytes: v[3], P99Seconds: v[4], SlowestSeconds: v[5], Queue: v[6]}
}

// sumLoads adds the loads of two gateways, which may be nil. Its p99 is the higher one, which is an upper bound.
func sumLoads(a, b *pb.Load) *pb.Load {
	return &pb.Load{
		Reads: a.GetReads() + b.GetReads(), Writes: a.GetWrites() + b.GetWrites(), Queue: a.GetQueue() + b.GetQueue(),
		ReadBytes: a.GetReadBytes() + b.GetReadBytes(), WriteBytes: a.GetWriteBytes() + b.GetWriteBytes(),
		P99Seconds: max(a.GetP99Seconds(), b.GetP99Seconds()), SlowestSeconds: max(a.GetSlowestSeconds(), b.GetSlowestSeconds()),
	}
}
