package monitor

import (
	"cmp"
	"context"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// Attachments says who uses the volumes.
type Attachments struct {
	Clients []Attachment `json:"clients"`
	// Unseen says which clients this gateway cannot see, and is empty if it sees all.
	Unseen string `json:"unseen"`
}

// clientsView is the view "clients". Unseen is that of Attachments.
type clientsView struct {
	listView[Attachment]
	Unseen string `json:"unseen"`
}

// Attachment is one use of a volume or a snapshot.
type Attachment struct {
	Volume  string `json:"volume"`
	Gateway string `json:"gateway"`
	Kind    string `json:"kind"`
	Client  string `json:"client"`
	State   string `json:"state"`
}

// attachments describes one volume, or for "" all. It has no cache, because people ask it before they remove a volume.
func (m *Monitor) attachments(ctx context.Context, volume string) (found Attachments, err error) {
	err = backend.WhileMetaAnswers(ctx, m.Gateway.CheckMeta, func(ctx context.Context) (err error) {
		found, err = m.listAttachments(ctx, volume)
		return err
	})
	return found, err
}

// clients is attachments from a cache, and counts the readers of a volume's snapshots as its clients.
func (m *Monitor) clients(ctx context.Context, q query) (clientsView, error) {
	all := m.attached.latest(ctx, q.fresh)
	var chosen []Attachment
	for _, a := range all.value.Clients {
		if volume, _, _ := backend.SplitSnapshot(a.Volume); q.chooses(volume) {
			chosen = append(chosen, a)
		}
	}
	list, err := listOf(chosen, q, all)
	return clientsView{list, all.value.Unseen}, err
}

func (m *Monitor) listAttachments(ctx context.Context, volume string) (Attachments, error) {
	found := Attachments{Clients: []Attachment{}}
	var v backend.VolumeInfo
	var err error
	if volume != "" {
		if v, err = m.Gateway.Volume(ctx, volume); err != nil {
			return found, err
		}
	}
	reports, everywhere, err := m.Gateway.Attachments(ctx, v.ID)
	if !everywhere && m.Store.Curve != nil && m.Store.CurveInfo.Attachments == nil {
		found.Unseen = "CurveBS knows only the clients that have opened a volume to write, so this gateway cannot see others on other machines, unless all gateways share --mds"
	} else if !everywhere {
		found.Unseen = "the MDS is of an earlier release, so this gateway cannot see clients of other gateways that have not written: upgrade the MDS"
	}
	for _, r := range reports {
		for _, c := range r.Clients {
			found.Clients = append(found.Clients, Attachment{r.Name, r.Gateway, string(c.Kind), c.Name, string(c.State)})
		}
	}
	slices.SortStableFunc(found.Clients, func(a, b Attachment) int {
		return cmp.Or(cmp.Compare(a.Volume, b.Volume), cmp.Compare(a.Gateway, b.Gateway))
	})
	return found, err
}
