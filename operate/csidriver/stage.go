package csidriver

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/csidriver/media"
)

func (n *node) NodeStageVolume(ctx context.Context, req *csi.NodeStageVolumeRequest) (*csi.NodeStageVolumeResponse, error) {
	if err := require(req, "volume_id", "staging_target_path", "volume_capability"); err != nil {
		return nil, err
	}
	s, err := n.staging(req)
	if err != nil {
		return nil, err
	} else if s.encrypted && req.Secrets[passphraseKey] == "" {
		return nil, status.Errorf(codes.InvalidArgument, "the volume is encrypted, so its class must name a Secret with the key %q in %snode-stage-secret-name", passphraseKey, reservedPrefix)
	}
	return &csi.NodeStageVolumeResponse{}, s.run(ctx)
}

func (n *node) NodeUnstageVolume(ctx context.Context, req *csi.NodeUnstageVolumeRequest) (*csi.NodeUnstageVolumeResponse, error) {
	err := require(req, "volume_id", "staging_target_path")
	if err == nil {
		err = n.detach(ctx, req.VolumeId, req.StagingTargetPath)
	}
	if err == nil {
		err = n.passphrases.forget(n.cryptOf(req.VolumeId))
	}
	return &csi.NodeUnstageVolumeResponse{}, err
}

// stageRequest is a request to stage or to publish. Both say all that a stage needs, except for the passphrase.
type stageRequest interface {
	GetVolumeId() string
	GetStagingTargetPath() string
	GetVolumeCapability() *csi.VolumeCapability
	GetVolumeContext() map[string]string
	GetSecrets() map[string]string
}

// staging brings a volume to the state in which pods can get it, from any other state.
//
// kubelet stages a volume once, and not again while any pod on the node wants it. So the pod that replaces one with a
// dead file system or a lost volume causes only a publish, and that call has to repeat the stage.
type staging struct {
	node *node
	class
	volume, path, passphrase string
	capability               *csi.VolumeCapability
}

func (n *node) staging(req stageRequest) (s staging, err error) {
	s = staging{node: n, volume: req.GetVolumeId(), path: req.GetStagingTargetPath(), capability: req.GetVolumeCapability()}
	s.passphrase = req.GetSecrets()[passphraseKey]
	if s.passphrase == "" {
		s.passphrase = n.passphrases.get(n.cryptOf(s.volume))
	}
	if s.class, err = classOfVolume(req.GetVolumeContext()); err != nil {
		return s, err
	}
	return s, s.checkCapabilities(s.capability)
}

// isDone says that a pod can get the volume as it is. at is the mount at the staging path, or nil.
func (s staging) isDone(a attachment, at *media.Mount) bool {
	if a.Device == nil || a.isLost() || s.encrypted && !a.crypt.IsOpen() {
		return false
	}
	return s.capability.GetMount() == nil || at != nil && at.IsOf(a.top()) && !at.IsDead()
}

func (s staging) run(ctx context.Context) error {
	if err := checkSeen(ctx, s.path, s.path); err != nil {
		return err
	}
	readOnly := onlyReads(s.capability)
	err := s.stage(ctx, readOnly)
	if readOnly && errors.Is(err, media.ErrMount) {
		// A clone of a mounted file system has a journal to replay. A read-only mount does that on a writable device.
		if err = s.stage(ctx, false); err == nil {
			err = s.stage(ctx, true)
		}
	}
	if err == nil && s.encrypted && s.passphrase != "" {
		if err := s.node.passphrases.keep(s.node.cryptOf(s.volume), s.passphrase); err != nil {
			s.node.Log.Warn("the next driver will not be able to unlock the volume again", "volume", s.volume, "error", err)
		}
	}
	return err
}

// stage leaves no new device behind if it fails: kubelet would not unstage it, and its lease would block other nodes.
func (s staging) stage(ctx context.Context, readOnly bool) error {
	a, err := s.node.attachment(ctx, s.volume)
	if err != nil {
		return err
	}
	at, err := media.MountAt(s.path)
	if err != nil {
		return err
	}
	if want := s.capability.GetMount(); at != nil && (!a.owns(at) || want == nil || cmp.Or(want.FsType, at.FsType) != at.FsType) {
		return status.Errorf(codes.AlreadyExists, "%s has another mount already: %s of %s", at.MountPoint, at.FsType, at.Source)
	}
	keepsDevice := a.Device != nil && !a.isLost() && a.ReadOnly == readOnly
	switch {
	case s.encrypted && s.passphrase == "" && !(keepsDevice && a.crypt.IsOpen()):
		return status.Error(codes.FailedPrecondition, "the volume must be unlocked again, and the driver does not have its passphrase: "+
			"run the pod on another node, or let this node be without it for a minute")
	case !keepsDevice:
		if err := s.node.detach(ctx, s.volume, s.path); err != nil {
			return fmt.Errorf("this node has an earlier device of the volume, whose pods must end first: %w", err)
		}
		req := &controlpb.MapVolumeRequest{Volume: s.volume, ReadOnly: readOnly, Movable: true, Standby: isShared(s.capability), Guest: s.capability.GetBlock() != nil}
		if a.Device, err = s.node.attach(ctx, req); err != nil {
			return err
		}
	case at != nil && at.IsDead():
		if err := unmount(a, s.path); err != nil {
			return fmt.Errorf("the file system has stopped after an error, and is mounted anew once its pods have ended: %w", err)
		}
	case at != nil:
		if err := at.Grow(a.top()); err != nil { // pods may be using it, at the size that it has
			s.node.Log.Warn("the file system has not grown to the size of its volume", "volume", s.volume, "error", err)
		}
		return nil
	}
	if err = s.open(ctx, a); err != nil {
		if left := s.node.detach(context.WithoutCancel(ctx), s.volume, s.path); left != nil {
			s.node.Log.Warn("the device of a failed stage stays", "volume", s.volume, "error", left)
		}
	}
	return err
}

// open decrypts, formats and mounts the device, as far as the request asks for that.
func (s staging) open(ctx context.Context, a attachment) error {
	curveBS, err := admin.Call(ctx, s.node.Gateway, admin.CurveBSOf)
	if err != nil {
		return err
	}
	disk := media.Disk{Path: a.Path, ReadOnly: onlyReads(s.capability), Discards: curveBS == nil, KeepsZeros: curveBS == nil}
	disk.IsBlank = func(from, to int64) (bool, error) { return s.node.Gateway.IsBlank(ctx, s.volume, from, to) }
	want := s.capability.GetMount()
	if s.encrypted {
		disk.Discards = disk.Discards && s.allowDiscards
		key := media.Key{Passphrase: s.passphrase}
		if want != nil {
			key.FileSystem = cmp.Or(want.FsType, media.Ext4)
		}
		if disk, err = a.crypt.Open(disk, key); err != nil {
			return err
		}
	}
	if want != nil {
		return disk.Mount(s.path, want.FsType, want.MountFlags)
	}
	return nil
}
