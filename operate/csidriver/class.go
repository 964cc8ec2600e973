package csidriver

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/csidriver/media"
)

const (
	// reservedPrefix begins the parameters that Kubernetes adds.
	reservedPrefix = "csi.storage.k8s.io/"
	// These parameters pass to the node in the volume's context.
	encryptedKey, allowDiscardsKey, migratableKey = "encrypted", "allowDiscards", "migratable"
	// backupTargetKey is the parameter of a VolumeSnapshotClass that makes backups.
	backupTargetKey = "backupTarget"
	passphraseKey   = "passphrase"
)

// class has the parameters of a StorageClass.
type class struct {
	encrypted bool
	// allowDiscards lets discards pass through the encryption, which shows the storage which blocks are in use.
	allowDiscards bool
	// migratable allows ReadWriteMany for block volumes.
	migratable bool
	limits     backend.QoS
	blockSize  int64
	// pool is that of all volumes of the class, also of the clones of volumes in other pools.
	pool string
}

func (c *class) switches() map[string]*bool {
	return map[string]*bool{encryptedKey: &c.encrypted, allowDiscardsKey: &c.allowDiscards, migratableKey: &c.migratable}
}

const limitKeys = "iops, iopsBurst, bps or bpsBurst"

// setLimit returns false for a key that is not one of limitKeys.
func setLimit(limits *backend.QoS, key, text string) (known bool, err error) {
	counts := map[string]*int64{"iops": &limits.IOPS, "iopsBurst": &limits.IOPSBurst}
	sizes := map[string]*int64{"bps": &limits.BPS, "bpsBurst": &limits.BPSBurst}
	if counts[key] != nil {
		*counts[key], _, err = plain.ParseCount(text)
		if *counts[key] < 0 {
			err = errors.New("give 0 or more")
		}
	} else if sizes[key] != nil {
		*sizes[key], err = parseSizeOrZero(text)
	}
	return counts[key] != nil || sizes[key] != nil, err
}

func parseSizeOrZero(text string) (int64, error) {
	if text == "0" {
		return 0, nil
	}
	return plain.ParseSize("the value", text)
}

// eachParameter calls set for the parameters of an object, except for those that Kubernetes adds.
func eachParameter(object string, parameters map[string]string, set func(key, text string) error) error {
	for _, key := range slices.Sorted(maps.Keys(parameters)) {
		if strings.HasPrefix(key, reservedPrefix) {
			continue
		}
		if err := set(key, parameters[key]); err != nil {
			return status.Errorf(codes.InvalidArgument, "parameter %.60q of the %s: %.300v", key, object, err)
		}
	}
	return nil
}

func parseClass(parameters map[string]string) (c class, err error) {
	err = eachParameter("StorageClass", parameters, func(key, text string) error {
		known, err := setLimit(&c.limits, key, text)
		switch on := c.switches()[key]; {
		case on != nil:
			*on, err = plain.ParseSwitch(text)
		case key == "blockSize":
			c.blockSize, err = parseSizeOrZero(text)
		case key == "pool":
			c.pool, err = backend.PoolKey(text), backend.CheckPoolName(text)
		case !known:
			err = errors.New("it is unknown: use encrypted, allowDiscards, migratable, blockSize, pool, " + reservedPrefix + "fstype, " + limitKeys)
		}
		return err
	})
	return c, err
}

// modifyLimits applies the parameters of a VolumeAttributesClass. The limits that they do not name stay.
func modifyLimits(limits backend.QoS, parameters map[string]string) (backend.QoS, error) {
	err := eachParameter("VolumeAttributesClass", parameters, func(key, text string) error {
		known, err := setLimit(&limits, key, text)
		if !known {
			err = errors.New("it is unknown: use " + limitKeys)
		}
		return err
	})
	return limits, err
}

// volumeContext returns what a node needs to know of the class.
func (c class) volumeContext() map[string]string {
	all := map[string]string{}
	for key, on := range c.switches() {
		if *on {
			all[key] = "true"
		}
	}
	return all
}

// classOfVolume reads a volume's context, which may have other keys too.
func classOfVolume(volumeContext map[string]string) (class, error) {
	known := maps.Clone(volumeContext)
	maps.DeleteFunc(known, func(key, text string) bool { return new(class).switches()[key] == nil || text == "" })
	return parseClass(known)
}

// parseSnapshotClass returns the backup target of a VolumeSnapshotClass, or "" if it makes snapshots.
func parseSnapshotClass(parameters map[string]string) (target string, err error) {
	err = eachParameter("VolumeSnapshotClass", parameters, func(key, text string) error {
		target = text
		if key != backupTargetKey {
			return errors.New("it is unknown: use " + backupTargetKey + ", or none")
		} else if text == "" || len(text) > maxTarget {
			return fmt.Errorf("give the name of a backup target, of at most %d characters", maxTarget)
		}
		return nil
	})
	return target, err
}

func checkGroupClass(parameters map[string]string) error {
	return eachParameter("VolumeGroupSnapshotClass", parameters, func(_, _ string) error { return errors.New("such a class takes none") })
}

func (c class) checkCapabilities(all ...*csi.VolumeCapability) error {
	for _, one := range all {
		switch mode, fs := one.GetAccessMode().GetMode(), one.GetMount().GetFsType(); {
		case one.GetAccessType() == nil || mode == csi.VolumeCapability_AccessMode_UNKNOWN:
			return status.Error(codes.InvalidArgument, "a volume capability needs an access type and an access mode")
		case isShared(one) && one.GetMount() != nil:
			return status.Error(codes.InvalidArgument, "ReadWriteMany is not supported with a file system, which two nodes would damage: use ReadWriteOnce, ReadWriteOncePod or ReadOnlyMany")
		case isShared(one) && !c.migratable:
			return status.Error(codes.InvalidArgument, `ReadWriteMany is only for the live migration of a virtual machine, in a class with migratable: "true". It is no shared disk: otherwise use ReadWriteOnce`)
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
