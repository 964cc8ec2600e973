package control

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// Gateway is what the server needs of a gateway. Errors wrap the sentinels of
// package backend.
type Gateway interface {
	CreateVolume(ctx context.Context, spec backend.VolumeSpec) (backend.VolumeInfo, error)
	Volumes(ctx context.Context, dir string) ([]backend.VolumeInfo, error)
	Volume(ctx context.Context, name string) (backend.VolumeInfo, error)
	ResizeVolume(ctx context.Context, name string, size int64) (backend.VolumeInfo, error)
	SetQoS(ctx context.Context, name string, qos backend.QoS) (backend.VolumeInfo, error)
	RenameVolume(ctx context.Context, name, newName string) (backend.VolumeInfo, error)
	RemoveVolume(ctx context.Context, name string, purge bool) (backend.VolumeInfo, error)
	Recycled(ctx context.Context) ([]backend.VolumeInfo, error)
	RecoverVolume(ctx context.Context, idOrName, newName string) (backend.VolumeInfo, error)
	CreateSnapshots(ctx context.Context, names []string) ([]backend.VolumeInfo, error)
	Snapshots(ctx context.Context, volume string) ([]backend.VolumeInfo, error)
	RemoveSnapshot(ctx context.Context, name string) (backend.VolumeInfo, error)
	Usage(ctx context.Context, name string) (int64, error)
	// CheckMeta returns backend.ErrUnreachable if no MDS answers.
	CheckMeta(ctx context.Context) error
	Status() gateway.Status
	Disconnect(ctx context.Context, volume, client string) ([]gateway.Client, error)
	Free(ctx context.Context, volume string) (bool, error)
}

// Devices is what the server needs of whoever maps volumes to block devices. Errors
// wrap the sentinels of package backend.
type Devices interface {
	MapVolume(ctx context.Context, req *controlpb.MapVolumeRequest) (*controlpb.Device, error)
	UnmapDevice(ctx context.Context, req *controlpb.UnmapDeviceRequest) (*controlpb.Device, error)
	Devices() []*controlpb.Device
	// Resized has the devices of a volume take its size over before it returns, or says
	// that they will later.
	Resized(ctx context.Context, volume string) error
}

// Targets is what the server needs of whoever keeps the iSCSI targets: the calls of
// control.proto for them. Errors wrap the sentinels of package backend.
//
// If it also has a method Unused(context.Context, backend.VolumeID) error, the server removes or renames a volume
// only if that returns nil.
type Targets interface {
	CreateTarget(context.Context, *controlpb.CreateTargetRequest) (*controlpb.Target, error)
	ListTargets(context.Context, *controlpb.ListTargetsRequest) (*controlpb.TargetList, error)
	GetTarget(context.Context, *controlpb.GetTargetRequest) (*controlpb.Target, error)
	RemoveTarget(context.Context, *controlpb.RemoveTargetRequest) (*controlpb.RemoveTargetReply, error)
	AddUnit(context.Context, *controlpb.AddUnitRequest) (*controlpb.Unit, error)
	RemoveUnit(context.Context, *controlpb.RemoveUnitRequest) (*controlpb.Unit, error)
	AllowInitiator(context.Context, *controlpb.AllowInitiatorRequest) (*controlpb.Target, error)
	DisallowInitiator(context.Context, *controlpb.DisallowInitiatorRequest) (*controlpb.Target, error)
	GetLogin(context.Context, *controlpb.GetLoginRequest) (*controlpb.Login, error)
	SetCredential(context.Context, *controlpb.SetCredentialRequest) (*controlpb.Login, error)
	RemoveCredential(context.Context, *controlpb.RemoveCredentialRequest) (*controlpb.Login, error)
}

// Permissions is what the server needs of whoever knows which volumes NBD clients may use. Errors wrap
// the sentinels of package backend.
type Permissions interface {
	AllowClient(context.Context, *controlpb.Permission) (*controlpb.PermissionList, error)
	DisallowClient(context.Context, *controlpb.Permission) (*controlpb.PermissionList, error)
	ListPermissions(context.Context, *controlpb.ListPermissionsRequest) (*controlpb.PermissionList, error)
}

// service answers the calls of control.proto. What a handler returns beside an error is
// not sent.
type service struct {
	controlpb.UnsafeControlServer // a call without a handler does not compile
	Targets
	Permissions
	gw      Gateway
	devices Devices
	// tenants is nil until AddTenants.
	tenants *gateway.Gateway
}

func (s *service) CreateVolume(ctx context.Context, req *controlpb.CreateVolumeRequest) (*pb.Volume, error) {
	v, err := s.gw.CreateVolume(ctx, backend.VolumeSpec{
		Name: req.GetName(), Size: req.GetSizeBytes(), Geometry: req.GetGeometry().ToBackend(), QoS: req.GetQos().ToBackend(), Pool: req.GetPool(),
		Encrypt: req.GetEncrypt(),
	})
	return pb.VolumeOf(v), err
}

// searcher is a Gateway that can narrow a listing.
type searcher interface {
	SearchVolumes(ctx context.Context, dir string, prefixes []string) ([]backend.VolumeInfo, error)
}

var _ searcher = (*gateway.Gateway)(nil)

func (s *service) ListVolumes(ctx context.Context, req *pb.ListVolumesRequest) (*pb.VolumePage, error) {
	if gw, ok := s.gw.(searcher); ok && len(req.GetPrefixes()) > 0 {
		var prefixes []string
		for _, prefix := range req.GetPrefixes() {
			prefixes = append(prefixes, string(prefix))
		}
		vs, err := gw.SearchVolumes(ctx, string(req.GetDir()), prefixes)
		return pageOf(vs), err
	}
	vs, err := s.gw.Volumes(ctx, string(req.GetDir()))
	return pageOf(vs), err
}

func (s *service) GetVolume(ctx context.Context, req *pb.GetVolumeRequest) (*pb.Volume, error) {
	v, err := s.gw.Volume(ctx, string(req.GetName()))
	return pb.VolumeOf(v), err
}

func (s *service) ResizeVolume(ctx context.Context, req *pb.ResizeVolumeRequest) (*pb.Volume, error) {
	v, err := s.gw.ResizeVolume(ctx, string(req.GetName()), req.GetSizeBytes())
	if err != nil {
		return nil, err
	}
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	if err := s.devices.Resized(ctx, v.Name); err != nil {
		return nil, fmt.Errorf("resized, but its device is not yet: %w", err)
	}
	return pb.VolumeOf(v), nil
}

func (s *service) SetQos(ctx context.Context, req *pb.SetQosRequest) (*pb.Volume, error) {
	v, err := s.gw.SetQoS(ctx, string(req.GetName()), req.GetQos().ToBackend())
	return pb.VolumeOf(v), err
}

// checkUnused returns backend.ErrBusy if a volume is in use in a way that the gateway's exports do not show. Initiators
// would learn only at their next login that the volume of a unit is gone. Units and devices find their volume by
// name, so neither survives a rename, even while it does not have the volume open.
func (s *service) checkUnused(ctx context.Context, name string, renaming bool) error {
	if renaming {
		for _, d := range s.devices.Devices() {
			if d.GetVolume() == strings.TrimPrefix(name, "/") {
				return fmt.Errorf("%w: it is mapped to %s: unmap it first", backend.ErrBusy, d.GetPath())
			}
		}
	}
	units, ok := s.Targets.(interface {
		Unused(context.Context, backend.VolumeID) error
	})
	if !ok {
		return nil
	}
	v, err := s.gw.Volume(ctx, name)
	if err != nil {
		return err
	}
	return units.Unused(ctx, v.ID)
}

func (s *service) RenameVolume(ctx context.Context, req *controlpb.RenameVolumeRequest) (*pb.Volume, error) {
	if err := s.checkUnused(ctx, req.GetName(), true); err != nil {
		return nil, err
	}
	if err := s.checkHandover(ctx, req.GetName(), req.GetNewName()); err != nil {
		return nil, err
	}
	v, err := s.gw.RenameVolume(ctx, req.GetName(), req.GetNewName())
	return pb.VolumeOf(v), err
}

func (s *service) RemoveVolume(ctx context.Context, req *controlpb.RemoveVolumeRequest) (*pb.Volume, error) {
	if err := s.checkUnused(ctx, req.GetName(), false); err != nil {
		return nil, err
	}
	v, err := s.gw.RemoveVolume(ctx, req.GetName(), req.GetPurge())
	return pb.VolumeOf(v), err
}

func (s *service) ListRecycled(ctx context.Context, _ *pb.ListRecycledRequest) (*pb.VolumePage, error) {
	vs, err := s.gw.Recycled(ctx)
	return pageOf(vs), err
}

func (s *service) RecoverVolume(ctx context.Context, req *controlpb.RecoverVolumeRequest) (*pb.Volume, error) {
	if err := s.checkHandover(ctx, req.GetIdOrName(), req.GetNewName()); err != nil {
		return nil, err
	}
	v, err := s.gw.RecoverVolume(ctx, req.GetIdOrName(), req.GetNewName())
	return pb.VolumeOf(v), err
}

func (s *service) CreateSnapshots(ctx context.Context, req *controlpb.CreateSnapshotsRequest) (*pb.VolumePage, error) {
	made, err := s.gw.CreateSnapshots(ctx, req.GetNames())
	return pageOf(made), err
}

func (s *service) ListSnapshots(ctx context.Context, req *pb.GetVolumeRequest) (*pb.VolumePage, error) {
	found, err := s.gw.Snapshots(ctx, string(req.GetName()))
	return pageOf(found), err
}

func (s *service) RemoveSnapshot(ctx context.Context, req *pb.GetVolumeRequest) (*pb.Volume, error) {
	// For other errors, the gateway has better messages.
	if err := s.checkUnused(ctx, string(req.GetName()), false); errors.Is(err, backend.ErrBusy) {
		return nil, err
	}
	removed, err := s.gw.RemoveSnapshot(ctx, string(req.GetName()))
	return pb.VolumeOf(removed), err
}

func (s *service) GetUsage(ctx context.Context, req *pb.GetVolumeRequest) (*controlpb.Usage, error) {
	allocated, err := s.gw.Usage(ctx, string(req.GetName()))
	return &controlpb.Usage{AllocatedBytes: allocated}, err
}

// curveBSNamer is a Gateway that can name its CurveBS cluster without a whole Status, which waits for the MDS.
type curveBSNamer interface {
	CurveBS() *gateway.CurveBS
}

var _ curveBSNamer = (*gateway.Gateway)(nil)

func (s *service) GetStatus(_ context.Context, req *controlpb.GetStatusRequest) (*controlpb.Status, error) {
	if gw, ok := s.gw.(curveBSNamer); ok && req.GetOnlyCurvebs() {
		return StatusOf(gateway.Status{CurveBS: gw.CurveBS()}), nil
	}
	status := StatusOf(s.gw.Status())
	nameDevices(status, s.devices.Devices())
	return status, nil
}

// nameDevices gives the clients that are devices the paths of those for an address.
func nameDevices(status *controlpb.Status, devices []*controlpb.Device) {
	paths := make(map[string][]string)
	for _, d := range devices {
		paths[d.GetVolume()] = append(paths[d.GetVolume()], d.GetPath())
	}
	for _, e := range status.GetExports() {
		for _, c := range e.GetClients() {
			if of := paths[e.GetName()]; c.GetKernel() && len(of) > 0 {
				c.Address = strings.Join(of, " or ")
			}
		}
	}
}

func (s *service) DisconnectClients(ctx context.Context, req *controlpb.DisconnectClientsRequest) (*controlpb.ClientList, error) {
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	cut, err := s.gw.Disconnect(ctx, req.GetVolume(), req.GetClient())
	list := &controlpb.ClientList{Clients: clientsOf(cut)}
	if err != nil || req.GetClient() != "" {
		return list, err
	}
	if list.Freed, err = s.gw.Free(ctx, req.GetVolume()); errors.Is(err, backend.ErrBusy) {
		list.Busy, err = err.Error(), nil
	}
	return list, err
}

func (s *service) MapVolume(ctx context.Context, req *controlpb.MapVolumeRequest) (*controlpb.Device, error) {
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	return s.devices.MapVolume(ctx, req)
}

func (s *service) UnmapDevice(ctx context.Context, req *controlpb.UnmapDeviceRequest) (*controlpb.Device, error) {
	ctx, cancel := beforeDeadline(ctx)
	defer cancel()
	return s.devices.UnmapDevice(ctx, req)
}

func (s *service) ListDevices(context.Context, *controlpb.ListDevicesRequest) (*controlpb.DeviceList, error) {
	return &controlpb.DeviceList{Devices: s.devices.Devices(), AnyCurveUser: true}, nil
}

// beforeDeadline ends a little before the client gives up, so that it is told what
// could not be done in time; to say who uses a device takes a slow machine a second.
func beforeDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	const room = 2 * time.Second
	end, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithDeadline(ctx, end.Add(-min(room, time.Until(end)/4)))
}

func pageOf(vs []backend.VolumeInfo) *pb.VolumePage {
	page := &pb.VolumePage{Volumes: make([]*pb.Volume, len(vs))}
	for i, v := range vs {
		page.Volumes[i] = pb.VolumeOf(v)
	}
	return page
}
