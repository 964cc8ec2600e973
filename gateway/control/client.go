package control

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"net"
	"strings"
	"syscall"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// maxAnswerBytes lets a listing hold the most snapshots that 20,000 volumes can have.
const maxAnswerBytes = math.MaxInt32

// Client asks a gateway. It has every call of control.proto, and the methods below for
// volumes as package backend describes them. Safe for concurrent use.
type Client struct {
	controlpb.ControlClient
	pb.KeyClient
	conn connection
}

// Dial connects to the gateway at addr ("unix:PATH") and returns
// ErrUnreachable, with the reason and the remedy, if none listens there.
func Dial(ctx context.Context, addr string) (*Client, error) {
	path, err := SocketPath(addr)
	if err != nil && !strings.HasPrefix(addr, "unix:") {
		return nil, fmt.Errorf("%w, or for another machine as https://HOST:PORT", err)
	} else if err != nil {
		return nil, err
	}
	// One connection up front: gRPC would only say "unavailable", and late.
	if err := probe(ctx, path); err != nil {
		return nil, err
	}
	dial := func(ctx context.Context, _ string) (net.Conn, error) {
		var d net.Dialer
		return d.DialContext(ctx, "unix", path)
	}
	conn, err := grpc.NewClient("passthrough:///curve-nbd",
		grpc.WithContextDialer(dial),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxAnswerBytes)),
		grpc.WithNoProxy(),
	)
	if err != nil {
		return nil, fmt.Errorf("control client for %s: %w", addr, err)
	}
	return newClient(gatewayConn{conn, addr}), nil
}

func newClient(conn gatewayConn) *Client {
	return &Client{ControlClient: controlpb.NewControlClient(conn), KeyClient: pb.NewKeyClient(conn), conn: conn}
}

func probe(ctx context.Context, path string) error {
	var d net.Dialer
	conn, err := d.DialContext(ctx, "unix", path)
	switch {
	case err == nil:
		return conn.Close()
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ECONNREFUSED):
		return fmt.Errorf("%w: no gateway answers at unix:%s: start one with `curve-nbd serve`, or name its socket with --control or CURVE_CONTROL",
			ErrUnreachable, path)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%w: no permission to use unix:%s: run as the user who runs the gateway, or as a member of its --control-group", ErrUnreachable, path)
	}
	return fmt.Errorf("%w: unix:%s: %w", ErrUnreachable, path, err)
}

// Close drops the connection.
func (c *Client) Close() error { return c.conn.Close() }

// Serving says whether the gateway takes new work; it does not while it starts
// and while it drains.
func (c *Client) Serving(ctx context.Context) (bool, error) {
	answer, err := healthpb.NewHealthClient(c.conn).Check(ctx, &healthpb.HealthCheckRequest{})
	return answer.GetStatus() == healthpb.HealthCheckResponse_SERVING, err
}

// CreateVolume makes an empty volume.
func (c *Client) CreateVolume(ctx context.Context, spec backend.VolumeSpec) (backend.VolumeInfo, error) {
	if err := c.CheckEncryptionIf(ctx, spec.Encrypt); err != nil {
		return backend.VolumeInfo{}, err
	}
	return volume(c.ControlClient.CreateVolume(ctx, &controlpb.CreateVolumeRequest{
		Name: spec.Name, SizeBytes: spec.Size, Geometry: pb.GeometryOf(spec.Geometry), Qos: pb.QosOf(spec.QoS), Pool: spec.Pool, Encrypt: spec.Encrypt,
	}))
}

// Volumes lists the volumes under dir, "" for all, by name.
func (c *Client) Volumes(ctx context.Context, dir string) ([]backend.VolumeInfo, error) {
	return volumes(c.ListVolumes(ctx, &pb.ListVolumesRequest{Dir: []byte(dir)}))
}

// SearchVolumes is that of backend.Searcher.
func (c *Client) SearchVolumes(ctx context.Context, dir string, prefixes []string) ([]backend.VolumeInfo, error) {
	req := &pb.ListVolumesRequest{Dir: []byte(dir)}
	for _, prefix := range prefixes {
		req.Prefixes = append(req.Prefixes, []byte(prefix))
	}
	return volumes(c.ListVolumes(ctx, req))
}

// Volume looks one volume up.
func (c *Client) Volume(ctx context.Context, name string) (backend.VolumeInfo, error) {
	return volume(c.GetVolume(ctx, &pb.GetVolumeRequest{Name: []byte(name)}))
}

// ResizeVolume sets the size in bytes, open exports included.
func (c *Client) ResizeVolume(ctx context.Context, name string, size int64) (backend.VolumeInfo, error) {
	return volume(c.ControlClient.ResizeVolume(ctx, &pb.ResizeVolumeRequest{Name: []byte(name), SizeBytes: size}))
}

// SetQoS sets what bounds the volume's load, open exports included.
func (c *Client) SetQoS(ctx context.Context, name string, qos backend.QoS) (backend.VolumeInfo, error) {
	return volume(c.SetQos(ctx, &pb.SetQosRequest{Name: []byte(name), Qos: pb.QosOf(qos)}))
}

// RenameVolume gives a volume another name.
func (c *Client) RenameVolume(ctx context.Context, name, newName string) (backend.VolumeInfo, error) {
	return volume(c.ControlClient.RenameVolume(ctx, &controlpb.RenameVolumeRequest{Name: name, NewName: newName}))
}

// RemoveVolume moves a volume to the recycle bin or, with purge, frees it.
func (c *Client) RemoveVolume(ctx context.Context, name string, purge bool) (backend.VolumeInfo, error) {
	return volume(c.ControlClient.RemoveVolume(ctx, &controlpb.RemoveVolumeRequest{Name: name, Purge: purge}))
}

// Recycled lists the recycle bin, oldest first.
func (c *Client) Recycled(ctx context.Context) ([]backend.VolumeInfo, error) {
	return volumes(c.ListRecycled(ctx, &pb.ListRecycledRequest{}))
}

// RecoverVolume brings a volume back from the recycle bin.
func (c *Client) RecoverVolume(ctx context.Context, idOrName, newName string) (backend.VolumeInfo, error) {
	return volume(c.ControlClient.RecoverVolume(ctx, &controlpb.RecoverVolumeRequest{IdOrName: idOrName, NewName: newName}))
}

// CreateSnapshots makes snapshots with the names VOLUME@SNAPSHOT, all of one moment.
func (c *Client) CreateSnapshots(ctx context.Context, names []string) ([]backend.VolumeInfo, error) {
	return volumes(c.ControlClient.CreateSnapshots(ctx, &controlpb.CreateSnapshotsRequest{Names: names}))
}

// Snapshots lists the snapshots of a volume, "" for all.
func (c *Client) Snapshots(ctx context.Context, volume string) ([]backend.VolumeInfo, error) {
	return volumes(c.ListSnapshots(ctx, &pb.GetVolumeRequest{Name: []byte(volume)}))
}

// RemoveSnapshot removes a snapshot.
func (c *Client) RemoveSnapshot(ctx context.Context, name string) (backend.VolumeInfo, error) {
	return volume(c.ControlClient.RemoveSnapshot(ctx, &pb.GetVolumeRequest{Name: []byte(name)}))
}

func volume(m *pb.Volume, err error) (backend.VolumeInfo, error) {
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	return m.Described(), nil
}

func volumes(page *pb.VolumePage, err error) ([]backend.VolumeInfo, error) {
	if err != nil {
		return nil, err
	}
	all := make([]backend.VolumeInfo, len(page.GetVolumes()))
	for i, m := range page.GetVolumes() {
		all[i] = m.Described()
	}
	return all, nil
}
