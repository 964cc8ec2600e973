package csidriver

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/csidriver/media"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
)

const (
	// reservedPrefix begins the parameters that Kubernetes adds.
	reservedPrefix = "csi.storage.k8s.io/"
	// encryptedKey is a parameter, and passes to the node in the volume's context.
	encryptedKey  = "encrypted"
	passphraseKey = "passphrase"

	mib         = 1 << 20
	defaultSize = 1 << 30
)

// class has the parameters of a StorageClass.
type class struct {
	encrypted bool
	limits    backend.QoS
	blockSize int64
}

func parseClass(parameters map[string]string) (c class, err error) {
	counts := map[string]*int64{"iops": &c.limits.IOPS, "iopsBurst": &c.limits.IOPSBurst}
	sizes := map[string]*int64{"bps": &c.limits.BPS, "bpsBurst": &c.limits.BPSBurst, "blockSize": &c.blockSize}
	for _, key := range slices.Sorted(maps.Keys(parameters)) {
		switch text := parameters[key]; {
		case strings.HasPrefix(key, reservedPrefix), sizes[key] != nil && text == "0":
		case key == encryptedKey:
			c.encrypted, err = plain.ParseSwitch(text)
		case sizes[key] != nil:
			*sizes[key], err = plain.ParseSize("the value", text)
		case counts[key] == nil:
			err = errors.New("it is unknown: use encrypted, iops, iopsBurst, bps, bpsBurst, blockSize or " + reservedPrefix + "fstype")
		default:
			if *counts[key], _, err = plain.ParseCount(text); *counts[key] < 0 {
				err = errors.New("give 0 or more")
			}
		}
		if err != nil {
			return c, status.Errorf(codes.InvalidArgument, "parameter %.60q of the StorageClass: %.300v", key, err)
		}
	}
	return c, nil
}

func checkSnapshotClass(parameters map[string]string) error {
	for key := range parameters {
		if !strings.HasPrefix(key, reservedPrefix) {
			return status.Errorf(codes.InvalidArgument, "parameter %.60q is unknown: a class of snapshots takes none", key)
		}
	}
	return nil
}

func checkCapabilities(all ...*csi.VolumeCapability) error {
	for _, c := range all {
		switch mode, fs := c.GetAccessMode().GetMode(), c.GetMount().GetFsType(); {
		case c.GetAccessType() == nil || mode == csi.VolumeCapability_AccessMode_UNKNOWN:
			return status.Error(codes.InvalidArgument, "a volume capability needs an access type and an access mode")
		case isShared(c):
			return status.Error(codes.InvalidArgument, "ReadWriteMany is not supported: use ReadWriteOnce, ReadWriteOncePod or ReadOnlyMany")
		case fs != "" && fs != media.Ext4 && fs != media.XFS:
			return status.Errorf(codes.InvalidArgument, "the file system %.40q is not supported: use ext4 or xfs", fs)
		}
	}
	return nil
}

// isShared says that one node would write while another one has the volume too.
func isShared(c *csi.VolumeCapability) bool {
	mode := c.GetAccessMode().GetMode()
	return mode == csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER || mode == csi.VolumeCapability_AccessMode_MULTI_NODE_SINGLE_WRITER
}

func onlyReads(c *csi.VolumeCapability) bool {
	mode := c.GetAccessMode().GetMode()
	return mode == csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY || mode == csi.VolumeCapability_AccessMode_SINGLE_NODE_READER_ONLY
}

// leastSize is what mkfs and the header of LUKS need.
func (c class) leastSize(capabilities []*csi.VolumeCapability) (least int64) {
	for _, one := range capabilities {
		if one.GetMount().GetFsType() == media.XFS {
			least = 300 * mib
		} else if one.GetMount() != nil {
			least = max(least, 8*mib)
		}
	}
	if c.encrypted {
		least = max(least, 2*mib) + media.HeaderSize
	}
	return least
}

// sizeWithin returns the smallest multiple of unit in a range that is not below least.
func sizeWithin(r *csi.CapacityRange, least, unit int64) (int64, error) {
	want, limit := r.GetRequiredBytes(), min(cmp.Or(r.GetLimitBytes(), backend.MaxVolumeSize), backend.MaxVolumeSize)
	if want < 0 || limit < 0 {
		return 0, status.Error(codes.InvalidArgument, "the size is negative")
	}
	want = max(cmp.Or(want, min(defaultSize, limit/unit*unit)), least, 1)
	if want > limit/unit*unit {
		return 0, status.Errorf(codes.OutOfRange, "no multiple of %s lies between the %d bytes that the volume needs and the limit of %d bytes", plain.Size(unit), want, limit)
	}
	return (want + unit - 1) / unit * unit, nil
}

func fits(size int64, r *csi.CapacityRange) bool {
	return r.GetRequiredBytes() >= 0 && size >= r.GetRequiredBytes() && (r.GetLimitBytes() == 0 || size <= r.GetLimitBytes())
}
