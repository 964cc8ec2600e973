package curvebs

import (
	"context"
	"fmt"
	"math"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
)

// In CurveBS a burst is a higher rate for some seconds. In a backend.QoS it is an amount.

// qosOf returns the limits for reads and writes together. Limits for one of the two are not applied.
func qosOf(limits *curvepb.Limits) (qos backend.QoS) {
	for _, l := range limits.GetLimits() {
		rate := int64(min(l.GetPerSecond(), math.MaxInt64))
		burst := int64(min(float64(l.GetBurstPerSecond())*float64(max(1, l.GetBurstSeconds())), 1<<62))
		switch {
		case rate == 0:
		case l.GetKind() == curvepb.LimitIOPS:
			qos.IOPS, qos.IOPSBurst = rate, burst
		case l.GetKind() == curvepb.LimitBytes:
			qos.BPS, qos.BPSBurst = rate, burst
		}
	}
	return qos
}

// usesClusterLimits says whether limits are those that the cluster has for its volumes. Otherwise they are in the notes.
func (c *Cluster) usesClusterLimits() bool {
	return c.opts.Limits && c.release.Has(curvepb.VolumeLimits)
}

// limitsOf returns the limits of a volume and its snapshots, given those that the cluster has.
func (c *Cluster) limitsOf(id backend.VolumeID, inCluster *curvepb.Limits) backend.QoS {
	if c.usesClusterLimits() {
		return qosOf(inCluster)
	}
	return c.notesOf(id).QoS
}

// checkQoS returns why the limits cannot be set, or nil.
func (m *meta) checkQoS(qos backend.QoS) error {
	switch {
	case min(qos.IOPS, qos.IOPSBurst, qos.BPS, qos.BPSBurst) < 0:
		return fmt.Errorf("%w: a limit is negative: use 0 for no limit", backend.ErrInvalid)
	case !m.usesClusterLimits():
	case qos.IOPSBurst != 0 && qos.IOPSBurst < qos.IOPS, qos.BPSBurst != 0 && qos.BPSBurst < qos.BPS:
		return fmt.Errorf("%w: in CurveBS a burst is at least as much as the limit allows in one second", backend.ErrInvalid)
	}
	return nil
}

// SetQoS implements backend.Namespace.
func (m *meta) SetQoS(ctx context.Context, name string, qos backend.QoS) (backend.VolumeInfo, error) {
	if err := m.checkQoS(qos); err != nil {
		return backend.VolumeInfo{}, err
	}
	f, _, err := m.lookUpName(ctx, name)
	if err != nil {
		return backend.VolumeInfo{}, err
	}
	if !m.usesClusterLimits() {
		if err := m.editNotes(ctx, f, func(n *notes) error {
			n.QoS = qos
			return nil
		}); err != nil {
			return backend.VolumeInfo{}, fmt.Errorf("set the limits of %q: %w", f.name(), err)
		}
		return m.Volume(ctx, name)
	}
	for _, l := range []*curvepb.Limit{limitOf(curvepb.LimitIOPS, qos.IOPS, qos.IOPSBurst), limitOf(curvepb.LimitBytes, qos.BPS, qos.BPSBurst)} {
		if err := m.mds.call(ctx, curvepb.SetLimit, &curvepb.LimitRequest{Path: f.path.Load(), Limit: l}, new(curvepb.StatusResponse)); err != nil {
			return backend.VolumeInfo{}, fmt.Errorf("set the limits of %q: %w", f.name(), err)
		}
	}
	return m.Volume(ctx, name)
}

func limitOf(kind int32, rate, burst int64) *curvepb.Limit {
	return &curvepb.Limit{Kind: &kind, PerSecond: new(uint64(rate)), BurstPerSecond: new(uint64(burst)), BurstSeconds: new(uint64(1))}
}
