package daemon

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/nqn"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/iscsi"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	"github.com/opencurve/curve-nbd/operate/store"
	"github.com/opencurve/curve-nbd/volume/gpt"
)

// targets is the gateway's side of the commands for iSCSI targets. The registry validates names and numbers.
type targets struct {
	registry *registry.Registry
	gateway  *gateway.Gateway
	meta     backend.Meta
	curveBS  bool // the volumes are on a CurveBS cluster
}

// openTargets opens the registry of targets. It does so even without an iSCSI listener, because another gateway may
// have one. It does not wait for the metadata, so NBD is served even if the records cannot be read.
func openTargets(st *store.Store, gw *gateway.Gateway, log *slog.Logger) *targets {
	return &targets{registry: registry.New(st.Meta, registry.Options{Logger: log, NeedProof: true}), gateway: gw, meta: st.Meta, curveBS: st.Curve != nil}
}

// freshFor bounds how long a listing waits for the current records. It is short, because a command that goes on to ask
// for the sizes of volumes must report within 2 s that the MDS is down.
const freshFor = 400 * time.Millisecond

// refresh loads the recent changes of other gateways, if the metadata answer within freshFor.
func (t *targets) refresh(ctx context.Context) {
	ctx, cancel := timing.Within(ctx, t.meta, freshFor)
	defer cancel()
	_ = t.registry.Refresh(ctx) // the registry logs the error, and its last state is shown
}

func (t *targets) CreateTarget(ctx context.Context, req *controlpb.CreateTargetRequest) (*controlpb.Target, error) {
	return t.message(t.registry.Create(ctx, req.Name, req.Alias))
}

func (t *targets) ListTargets(ctx context.Context, _ *controlpb.ListTargetsRequest) (*controlpb.TargetList, error) {
	t.refresh(ctx)
	list := &controlpb.TargetList{}
	for _, target := range t.registry.Targets() {
		m, _ := t.message(target, nil)
		list.Targets = append(list.Targets, m)
	}
	return list, nil
}

func (t *targets) GetTarget(ctx context.Context, req *controlpb.GetTargetRequest) (*controlpb.Target, error) {
	return t.message(t.find(ctx, req.Name))
}

func (t *targets) find(ctx context.Context, name string) (*registry.Target, error) {
	parsed, err := registry.ParseName(name)
	if err != nil {
		return nil, fmt.Errorf("%w: target name: %w", backend.ErrInvalid, err)
	}
	t.refresh(ctx)
	target, ok := t.registry.Target(parsed)
	if !ok {
		return nil, fmt.Errorf("%w: no target %s", backend.ErrNotFound, parsed)
	}
	return target, nil
}

func (t *targets) RemoveTarget(ctx context.Context, req *controlpb.RemoveTargetRequest) (*controlpb.RemoveTargetReply, error) {
	found, _ := t.find(ctx, req.Name) // one whose record is damaged can be removed too
	err := t.registry.Remove(ctx, req.Name, req.Force)
	if err == nil && found != nil {
		t.awaitRelease(ctx, found.Units...)
	}
	return &controlpb.RemoveTargetReply{}, err
}

// releaseTimeout bounds how long a command waits for all the units that it has removed.
const releaseTimeout = 5 * time.Second

// awaitRelease waits until the gateways have closed the volumes of removed units, so that the next command finds them free.
func (t *targets) awaitRelease(ctx context.Context, removed ...registry.Unit) {
	ctx, cancel := timing.Within(ctx, t.meta, releaseTimeout)
	defer cancel()
	for _, u := range removed {
		if t.registry.Unused(u.ID) == nil {
			t.gateway.AwaitUnitsGone(ctx, u.Volume)
		}
	}
}

func (t *targets) AddUnit(ctx context.Context, req *controlpb.AddUnitRequest) (*controlpb.Unit, error) {
	v, err := t.gateway.Volume(ctx, req.Volume)
	if err != nil {
		return nil, err
	}
	logical, err := t.logicalBlock(ctx, req, v)
	if err != nil {
		return nil, err
	}
	u, err := t.registry.AddUnit(ctx, req.Target, registry.Unit{
		Volume: req.Volume, Number: int(req.Number), ReadOnly: req.ReadOnly, Removable: req.Removable, SingleID: req.SingleId, LogicalBlock: logical,
		PhysicalBlock: t.physicalBlock(ctx, req, v.ID, cmp.Or(logical, v.Geometry.BlockSize)),
	})
	return unitMessage(u), err
}

// physicalBlock returns the registry.Unit.PhysicalBlock of a new unit. For NVMe, the default is lowered to the logical
// block, unless a power cut cannot tear a larger one.
func (t *targets) physicalBlock(ctx context.Context, req *controlpb.AddUnitRequest, id backend.VolumeID, logical int64) int64 {
	asked := cmp.Or(req.PhysicalBlockBytes, registry.DefaultPhysicalBlock)
	if !nqn.Is(req.Target) || t.gateway.WritesBlocksWhole() || asked != registry.DefaultPhysicalBlock {
		return asked
	}
	other, _ := t.unitOf(ctx, id) // all units of a volume must agree
	return cmp.Or(other.PhysicalBlock, logical)
}

// logicalBlock returns the registry.Unit.LogicalBlock of a new unit. The default is that of the volume's other units, or
// else that of its GPT.
func (t *targets) logicalBlock(ctx context.Context, req *controlpb.AddUnitRequest, v backend.VolumeInfo) (_ int64, err error) {
	size := req.LogicalBlockBytes
	if size == 0 {
		if other, has := t.unitOf(ctx, v.ID); has {
			return other.LogicalBlock, nil
		}
		if size, err = gpt.BlockSizeOf(ctx, t.gateway, v.Name); err != nil {
			return 0, fmt.Errorf("%w; with --block-size, the volume is not read", err)
		}
	}
	if t.curveBS { // the cluster has one block size for all volumes, mostly 4096, from which few images boot
		return cmp.Or(size, 512), nil
	} else if size == v.Geometry.BlockSize {
		return 0, nil
	}
	return size, nil
}

func (t *targets) unitOf(ctx context.Context, id backend.VolumeID) (registry.Unit, bool) {
	t.refresh(ctx)
	for _, target := range t.registry.Targets() {
		for _, u := range target.Units {
			if u.ID == id {
				return u, true
			}
		}
	}
	return registry.Unit{}, false
}

func (t *targets) RemoveUnit(ctx context.Context, req *controlpb.RemoveUnitRequest) (*controlpb.Unit, error) {
	gone, err := t.registry.RemoveUnit(ctx, req.Target, req.Unit, req.Force)
	if err == nil {
		t.awaitRelease(ctx, gone)
	}
	return unitMessage(gone), err
}

func (t *targets) AllowInitiator(ctx context.Context, req *controlpb.AllowInitiatorRequest) (*controlpb.Target, error) {
	var units []int // all
	if access := req.GetAccess(); !access.GetAllUnits() {
		units = []int{}
		for _, n := range access.GetUnits() {
			units = append(units, int(n))
		}
	}
	return t.message(t.registry.Allow(ctx, req.Target, req.GetAccess().GetInitiator(), units))
}

func (t *targets) DisallowInitiator(ctx context.Context, req *controlpb.DisallowInitiatorRequest) (*controlpb.Target, error) {
	return t.message(t.registry.Disallow(ctx, req.Target, req.Initiator))
}

func (t *targets) GetLogin(ctx context.Context, req *controlpb.GetLoginRequest) (*controlpb.Login, error) {
	if req.Target == "" {
		t.refresh(ctx)
		return loginMessage(t.registry.DiscoveryLogin()), nil
	}
	found, err := t.find(ctx, req.Target)
	if err != nil {
		return nil, err
	}
	return loginMessage(registry.Login{Users: found.Users, Mutual: found.Mutual}), nil
}

func (t *targets) SetCredential(ctx context.Context, req *controlpb.SetCredentialRequest) (*controlpb.Login, error) {
	set := t.registry.SetUser
	if req.Mutual {
		set = t.registry.SetMutual
	}
	login, err := set(ctx, orDiscovery(req.Target), registry.Credential{
		Name: req.User, Secret: iscsi.NewSecret(string(req.Secret)), Initiator: req.Initiator,
	})
	return loginMessage(login), err
}

func (t *targets) RemoveCredential(ctx context.Context, req *controlpb.RemoveCredentialRequest) (*controlpb.Login, error) {
	var login registry.Login
	var err error
	if req.Mutual {
		login, err = t.registry.ClearMutual(ctx, orDiscovery(req.Target))
	} else {
		login, err = t.registry.RemoveUser(ctx, orDiscovery(req.Target), req.User)
	}
	return loginMessage(login), err
}

func orDiscovery(target string) string {
	if target == "" {
		return registry.Discovery
	}
	return target
}

// Unused returns backend.ErrBusy if a volume is a unit. See control.Targets.
func (t *targets) Unused(ctx context.Context, id backend.VolumeID) error {
	t.refresh(ctx)
	return t.registry.Unused(id)
}

// message converts a target for the control protocol. It adds the sessions, and leaves out the secrets.
func (t *targets) message(target *registry.Target, err error) (*controlpb.Target, error) {
	if err != nil {
		return nil, err
	}
	m := &controlpb.Target{
		Name: target.Name, Alias: target.Alias, CreatedAtNs: pb.NsOf(target.CreatedAt),
		Login: loginMessage(registry.Login{Users: target.Users, Mutual: target.Mutual}),
	}
	for _, u := range target.Units {
		m.Units = append(m.Units, unitMessage(u))
	}
	for _, a := range target.Access {
		access := &controlpb.Access{Initiator: a.Initiator, AllUnits: a.Units == nil}
		for _, n := range a.Units {
			access.Units = append(access.Units, int32(n))
		}
		m.Access = append(m.Access, access)
	}
	for _, s := range t.registry.SessionsOf(target.Name) {
		m.Sessions = append(m.Sessions, &controlpb.Session{
			Initiator: s.Initiator, Address: s.Address, User: s.User, SinceNs: pb.NsOf(s.Since),
			Reads: s.Reads, Writes: s.Writes, ReadBytes: s.ReadBytes, WriteBytes: s.WriteBytes,
		})
	}
	return m, nil
}

func unitMessage(u registry.Unit) *controlpb.Unit {
	return &controlpb.Unit{
		Number: int32(u.Number), Volume: u.Volume, VolumeId: uint64(u.ID),
		ReadOnly: u.ReadOnly, Removable: u.Removable, SingleId: u.SingleID, PhysicalBlockBytes: u.PhysicalBlock, LogicalBlockBytes: u.LogicalBlock,
	}
}

func loginMessage(l registry.Login) *controlpb.Login {
	m := &controlpb.Login{}
	for _, u := range l.Users {
		m.Users, m.Initiators = append(m.Users, u.Name), append(m.Initiators, u.Initiator)
	}
	if l.Mutual != nil {
		m.MutualUser = l.Mutual.Name
	}
	return m
}

// admit serves `volume admit`, which also covers the numbers that the volume has in targets.
func (t *targets) admit(ctx context.Context, volume, client string) (wasOutdated bool, _ error) {
	v, err := t.gateway.Volume(ctx, volume)
	if err == nil {
		err = t.registry.Refresh(ctx)
	}
	if err != nil {
		return false, err
	}
	if host, err := registry.ParseName(client); err == nil {
		client = host
	}
	return t.gateway.Admit(ctx, v.Name, client, t.registry.UnitsOf(v.ID))
}
