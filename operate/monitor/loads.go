package monitor

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/operate/health"
)

// loads is the last second of all gateways.
type loads struct {
	IOStat
	byVolume map[string]NamedLoad
	// clients counts the connections to each volume and to its snapshots.
	clients map[string]int
	// others are the reports of the other gateways.
	others []*pb.LoadReport
}

func (m *Monitor) loadLoads(ctx context.Context) (loads, error) {
	reports, partial := m.Rates.loads(ctx)
	slices.SortFunc(reports, func(a, b *pb.LoadReport) int { return slices.Compare(a.Owner, b.Owner) })
	l := loads{IOStat: IOStat{At: timeText(time.Now()), Partial: partial, Gateways: []NamedLoad{}}, byVolume: map[string]NamedLoad{}, clients: map[string]int{}}
	var total *pb.Load
	sums := map[string]*pb.Load{} // several gateways may read a volume
	for _, r := range reports {
		g := NamedLoad{Name: string(r.Host), Owner: string(r.Owner), Load: loadOf(r.Total)}
		stalls := health.StalledVolumes(r)
		for _, v := range r.Volumes {
			name := string(v.Name)
			known := l.byVolume[name]
			sums[name] = sumLoads(sums[name], v.Load)
			stalled := slices.Contains(stalls, name)
			l.byVolume[name] = NamedLoad{
				Name: name, Load: loadOf(sums[name]), Clients: known.Clients + int(v.Clients), Throttled: known.Throttled || v.Throttled, Stalled: known.Stalled || stalled,
			}
			volume, _, _ := backend.SplitSnapshot(name)
			l.clients[volume] += int(v.Clients)
			g.Clients += int(v.Clients)
		}
		total, l.Gateways = sumLoads(total, r.Total), append(l.Gateways, g)
		if string(r.Owner) != m.Rates.Owner {
			l.others = append(l.others, r)
		}
	}
	l.Total, l.Volumes = loadOf(total), slices.AppendSeq([]NamedLoad{}, maps.Values(l.byVolume))
	for _, list := range [][]NamedLoad{l.Volumes, l.Gateways} {
		slices.SortFunc(list, func(a, b NamedLoad) int { return cmp.Or(cmp.Compare(b.Queue, a.Queue), cmp.Compare(a.Name, b.Name)) })
	}
	return l, nil
}

// loadIsUnknown reports whether a volume without a load may have one at a gateway whose reports do not get here.
func (m *Monitor) loadIsUnknown(v *backend.VolumeInfo, l loads) bool {
	_, reported := l.byVolume[v.Name]
	return !reported && (l.Partial || m.Store.Curve != nil && v.Owner != "")
}

func loadOf(l *pb.Load) Load {
	p99 := cmp.Or(l.GetP99Seconds(), l.GetSlowestSeconds()) // in a stall no request ends
	return Load{l.GetReads(), l.GetWrites(), l.GetReadBytes(), l.GetWriteBytes(), p99, l.GetSlowestSeconds(), l.GetQueue()}
}

func (m *Monitor) history(ctx context.Context, q query) []Sample {
	after := int64(q.after)
	if v := m.catalog.peek().value.find(q.volume); v != nil { // Rates go by name, and earlier ones are of another volume.
		after = max(after, v.CreatedAt.Unix())
	}
	h := m.Rates.History(ctx, &pb.LoadHistoryRequest{Volume: []byte(q.volume), After: after})
	samples := make([]Sample, len(h.Loads))
	for i, l := range h.Loads {
		samples[i] = Sample{h.First + int64(i), loadOf(l)}
	}
	return samples
}
