package csidriver

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/csidriver/media"
)

func (n *node) NodeStageVolume(ctx context.Context, req *csi.NodeStageVolumeRequest) (*csi.NodeStageVolumeResponse, error) {
	if err := cmp.Or(require(req, "volume_id", "staging_target_path", "volume_capability"), checkCapabilities(req.VolumeCapability)); err != nil {
		return nil, err
	}
	encrypted, err := isEncrypted(req.VolumeContext)
	if err != nil {
		return nil, err
	} else if encrypted && req.Secrets[passphraseKey] == "" {
		return nil, status.Errorf(codes.InvalidArgument, "the volume is encrypted, so its class must name a Secret with the key %q in %snode-stage-secret-name", passphraseKey, reservedPrefix)
	}
	s, readOnly := staging{n, req, encrypted}, onlyReads(req.VolumeCapability)
	err = s.stage(ctx, readOnly)
	if readOnly && errors.Is(err, media.ErrMount) {
		// A clone of a mounted file system has a journal to replay. A read-only mount does that on a writable device.
		if err = s.stage(ctx, false); err == nil {
			err = s.stage(ctx, true)
		}
	}
	return &csi.NodeStageVolumeResponse{}, err
}

func (n *node) NodeUnstageVolume(ctx context.Context, req *csi.NodeUnstageVolumeRequest) (*csi.NodeUnstageVolumeResponse, error) {
	if err := require(req, "volume_id", "staging_target_path"); err != nil {
		return nil, err
	}
	return &csi.NodeUnstageVolumeResponse{}, n.detach(ctx, req.VolumeId, req.StagingTargetPath)
}

func isEncrypted(volumeContext map[string]string) (bool, error) {
	c, err := parseClass(map[string]string{encryptedKey: cmp.Or(volumeContext[encryptedKey], "false")})
	return c.encrypted, err
}

// staging is one call of NodeStageVolume.
type staging struct {
	node *node
	*csi.NodeStageVolumeRequest
	encrypted bool
}

// stage leaves no new device behind if it fails: kubelet would not unstage it, and its lease would block other nodes.
func (s staging) stage(ctx context.Context, readOnly bool) error {
	a, err := s.node.attachment(ctx, s.VolumeId)
	if err != nil {
		return err
	}
	at, err := media.MountAt(s.StagingTargetPath)
	if err != nil {
		return err
	}
	if want := s.VolumeCapability.GetMount(); at != nil && (!at.IsOf(a.top()) || want == nil || cmp.Or(want.FsType, at.FsType) != at.FsType) {
		return status.Errorf(codes.AlreadyExists, "%s has another mount already: %s of %s", at.MountPoint, at.FsType, at.Source)
	}
	if a.Device == nil || a.isLost() || a.ReadOnly != readOnly {
		if err := s.node.detach(ctx, s.VolumeId, s.StagingTargetPath); err != nil {
			return fmt.Errorf("this node has an earlier device of the volume, whose pods must end first: %w", err)
		}
		if a.Device, err = s.node.attach(ctx, s.VolumeId, readOnly); err != nil {
			return err
		}
	} else if at != nil {
		return at.Grow(a.top())
	}
	if err = s.open(ctx, a); err != nil {
		if left := s.node.detach(context.WithoutCancel(ctx), s.VolumeId, s.StagingTargetPath); left != nil {
			s.node.Log.Warn("the device of a failed stage stays", "volume", s.VolumeId, "error", left)
		}
	}
	return err
}

// open decrypts, formats and mounts the device, as far as the request asks for that.
func (s staging) open(ctx context.Context, a attachment) (err error) {
	disk := media.Disk{Path: a.Path, ReadOnly: onlyReads(s.VolumeCapability), IsBlank: func(from, to int64) (bool, error) {
		return s.node.Gateway.IsBlank(ctx, s.VolumeId, from, to)
	}}
	if s.encrypted {
		if disk, err = a.crypt.Open(disk, s.Secrets[passphraseKey]); err != nil {
			return err
		}
	}
	if want := s.VolumeCapability.GetMount(); want != nil {
		return disk.Mount(s.StagingTargetPath, want.FsType, want.MountFlags)
	}
	return nil
}
