package csidriver

import (
	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/protobuf/encoding/protowire"
)

// Up to version 1.12 of the specification, a volume's health was a VolumeCondition in the reply of NodeGetVolumeStats,
// and kubelet 1.34 knows only that. Later versions reserve its numbers, so the driver encodes it itself.
const (
	volumeCondition csi.NodeServiceCapability_RPC_Type = 4

	conditionField, abnormalField, messageField = 2, 1, 2
)

// withCondition adds the condition to a reply. trouble is "" for a healthy volume.
func withCondition(reply *csi.NodeGetVolumeStatsResponse, trouble string) *csi.NodeGetVolumeStatsResponse {
	condition := protowire.AppendVarint(protowire.AppendTag(nil, abnormalField, protowire.VarintType), protowire.EncodeBool(trouble != ""))
	condition = protowire.AppendString(protowire.AppendTag(condition, messageField, protowire.BytesType), trouble)
	reply.ProtoReflect().SetUnknown(protowire.AppendBytes(protowire.AppendTag(nil, conditionField, protowire.BytesType), condition))
	return reply
}
