package csidriver

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/csidriver/media"
)

// headOf reports what a volume or a snapshot holds. known is false if that cannot be read: for a snapshot of CurveBS
// whose volume is gone, and after a restore of the metadata, when a read could fence the volume's owner.
func headOf(ctx context.Context, gw *control.Client, v backend.VolumeInfo) (_ media.Head, known bool, err error) {
	name := v.Name
	if v.State == backend.VolumeSnapshot {
		if remote, err := admin.HasSnapshotServer(ctx, gw); err != nil {
			return media.Head{}, false, err
		} else if remote {
			name, _, _ = strings.CutLast(name, "@")
		}
	} else if v.Restored {
		return media.Head{}, false, nil
	}
	head, err := gw.Layers().GetHead(ctx, &pb.GetVolumeRequest{Name: []byte(name)})
	if err != nil {
		return media.Head{}, false, ignoreMissing(err)
	}
	return media.ParseHead(head.Data), true, nil
}

// checkContent refuses a source that the pods of the new claim could not use. A source that begins with zeros is left
// to checkZeros.
func (c creation) checkContent(head media.Head) error {
	mount := c.mount()
	switch want := mount.GetFsType(); {
	case head.Kind == media.Zeros:
	case !c.encrypted && (head.Header() > 0 || head.Kind == media.OtherLUKS && mount != nil):
		return misfit(`it is encrypted: use a class with encrypted: "true", and the passphrase of the source`)
	case c.encrypted && head.Header() == 0 && head.Kind != media.OtherLUKS:
		return misfit("it is not encrypted: use a class without encryption, and copy the files in a pod")
	case head.Kind == media.Reserved:
		return c.checkFormattable()
	case mount != nil && head.Kind == media.Unknown:
		return misfit("it has neither ext4 nor XFS: use volumeMode: Block")
	case want != "" && head.FileSystem != "" && want != head.FileSystem:
		return misfit("it has %s, and the class asks for %s: use a class of that file system, or one that names none", head.FileSystem, want)
	}
	return nil
}

// checkZeros is checkContent for a new volume that begins with zeros. A node formats it only if all of it is zeros.
func (c creation) checkZeros(ctx context.Context, name string) error {
	if !c.encrypted && c.mount() == nil {
		return nil
	}
	blank, err := c.gateway.IsBlank(ctx, name, 0, backend.MaxVolumeSize)
	if err != nil {
		return err
	} else if !blank {
		return misfit("it has data, but no file system or encryption: use volumeMode: Block, in a class without encryption")
	}
	return c.checkFormattable()
}

// checkFormattable refuses an empty volume that needs a file system or a LUKS header, and that no pod may write.
func (c creation) checkFormattable() error {
	writes := func(c *csi.VolumeCapability) bool { return !onlyReads(c) }
	if (c.encrypted || c.mount() != nil) && !slices.ContainsFunc(c.req.VolumeCapabilities, writes) {
		return status.Error(codes.InvalidArgument, "a ReadOnlyMany claim cannot be formatted: give it a dataSource that has been used")
	}
	return nil
}

// mount returns how the claim is to be mounted, or nil for a block volume.
func (c creation) mount() *csi.VolumeCapability_MountVolume {
	for _, one := range c.req.VolumeCapabilities {
		if mount := one.GetMount(); mount != nil {
			return mount
		}
	}
	return nil
}

func misfit(format string, args ...any) error {
	return status.Error(codes.InvalidArgument, "the source does not fit the claim, as "+fmt.Sprintf(format, args...))
}
