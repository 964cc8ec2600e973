package target

import (
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	"github.com/opencurve/curve-nbd/iscsi/scsi"
)

// traffic counts what an initiator has read and written in one session. The gateway counts only by volume.
type traffic struct {
	reads, writes, readBytes, writeBytes atomic.Uint64
}

// count adds a command that was answered.
func (t *traffic) count(c *scsi.Command) {
	if c.Status != scsi.Good || c.Aborted {
		return
	}
	switch c.Kind() {
	case backend.OpRead:
		t.reads.Add(1)
		t.readBytes.Add(uint64(c.InLen))
	case backend.OpWrite:
		t.writes.Add(1)
		if c.Direction == scsi.DataOut {
			t.writeBytes.Add(uint64(c.Before + c.Transfer))
		}
	}
}

func (t *traffic) soFar() registry.Traffic {
	return registry.Traffic{
		Reads: t.reads.Load(), Writes: t.writes.Load(),
		ReadBytes: t.readBytes.Load(), WriteBytes: t.writeBytes.Load(),
	}
}
