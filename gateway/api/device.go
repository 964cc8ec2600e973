package api

import (
	"time"

	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// Device is a block device of the kernel that a volume is mapped to.
type Device struct {
	// PID is the gateway's.
	PID    int64  `json:"pid"`
	Volume string `json:"volume"`
	Path   string `json:"device"`
	State  string `json:"state"`
	// Problem says why it is not attached.
	Problem         string  `json:"problem,omitempty"`
	SizeBytes       int64   `json:"size_bytes"`
	BlockBytes      int64   `json:"block_size_bytes"`
	ReadOnly        bool    `json:"read_only"`
	Connections     int     `json:"connections"`
	TimeoutSeconds  float64 `json:"timeout_seconds"`
	ReattachSeconds float64 `json:"reattach_timeout_seconds"`
	AttachedSince   string  `json:"attached_since"`
	// AttachedBy is netlink or ioctl.
	AttachedBy string `json:"attached_by"`
	// Image is the volume in Curve's spelling, cbd:..., if it was mapped by that name.
	Image string `json:"image,omitempty"`
	// Standby says that it was mapped with --standby.
	Standby bool `json:"standby,omitempty"`
	// Guest says that the host does not look into it, because of --guest or --standby.
	Guest bool `json:"guest,omitempty"`
	// NoExclusive says that it was mapped with --no-exclusive.
	NoExclusive bool `json:"no_exclusive,omitempty"`
}

// DeviceOf describes a device.
func DeviceOf(d *controlpb.Device) Device {
	by := "netlink"
	if d.Ioctl {
		by = "ioctl"
	}
	return Device{
		PID: d.Pid, Volume: d.Volume, Path: d.Path, State: d.State, Problem: d.Problem,
		SizeBytes: d.SizeBytes, BlockBytes: d.BlockBytes, ReadOnly: d.ReadOnly, Connections: int(d.Connections),
		TimeoutSeconds:  time.Duration(d.TimeoutNs).Seconds(),
		ReattachSeconds: time.Duration(d.ReattachTimeoutNs).Seconds(),
		AttachedSince:   timeOf(d.AttachedAtNs), AttachedBy: by, Image: d.Image, Standby: d.Standby, Guest: d.Guest, NoExclusive: d.Shared,
	}
}

// DevicesOf describes devices.
func DevicesOf(devices []*controlpb.Device) []Device { return each(devices, DeviceOf) }
