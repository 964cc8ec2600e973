package target

import (
	"context"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/gateway/multipath/forward"
	"github.com/opencurve/curve-nbd/nvme/internal/wire"
	"github.com/opencurve/curve-nbd/volume"
)

// A controller has no state that IO commands depend on. So the gateway of the host decodes them, and the owner gets only
// this description, which is followed by the data of a write or the ranges of a deallocation.
//
//	0           1       2            4        12       20
//	| operation | flags | block size | offset | length |
const requestSize = 20

// Encode implements multipath.Command.
func (t *task) Encode(b []byte) (head []byte, out, in [][]byte) {
	b = le.AppendUint16(append(b, byte(t.Op), byte(t.Flags)), uint16(t.blockSize))
	b = le.AppendUint64(le.AppendUint64(b, uint64(t.Off)), uint64(t.Len))
	t.vector[0] = t.Data
	if t.Op == backend.OpRead {
		return b, nil, t.vector[:]
	}
	return b, t.vector[:], nil
}

// Decode implements multipath.Command.
func (t *task) Decode(result []byte, n int64) error {
	if len(result) != 2 {
		return forward.ErrMalformed
	}
	t.status = wire.Status(le.Uint16(result))
	if n != t.answerLen() {
		return forward.ErrMalformed
	}
	return nil
}

func (o *operation) answerLen() int64 {
	if o.Op == backend.OpRead && o.status == wire.Success {
		return o.Len
	}
	return 0
}

// remoteController implements multipath.RemoteSession for a controller at another gateway.
type remoteController struct {
	namespace *namespace
	life      context.Context
}

// Admit implements multipath.Front.
func (n *namespace) Admit(life context.Context, _ []byte) (multipath.RemoteSession, error) {
	return remoteController{n, life}, nil
}

// Close has nothing to wait for, as each command in execution holds the medium.
func (remoteController) Close() {}

// forwardedCommand implements multipath.ForwardedCommand.
type forwardedCommand struct{ operation }

var forwardedCommands = sync.Pool{New: func() any { return new(forwardedCommand) }}

func (g remoteController) Command(call *multipath.Call, head []byte, out, in [][]byte) (multipath.ForwardedCommand, error) {
	if len(head) != requestSize || len(out)+len(in) > 1 {
		return nil, forward.ErrMalformed
	}
	v := forwardedCommands.Get().(*forwardedCommand)
	v.operationState = operationState{call: call, namespace: g.namespace, blockSize: int64(le.Uint16(head[2:])), began: volume.Now()}
	v.Op, v.Flags, v.Off, v.Len, v.Wanted = backend.OpKind(head[0]), backend.Flags(head[1]), int64(le.Uint64(head[4:])), int64(le.Uint64(head[12:])), g.life
	if v.Op == backend.OpRead {
		out = in
	}
	if len(out) > 0 {
		v.Data = out[0]
	}
	if !v.isValid() {
		return nil, forward.ErrMalformed
	}
	call.MarkIO()
	return v, nil
}

func (v *forwardedCommand) isValid() bool {
	switch v.Op {
	case backend.OpRead, backend.OpWrite:
		return int64(len(v.Data)) == v.Len
	case backend.OpTrim:
		return len(v.Data)%wire.RangeSize == 0
	}
	return (v.Op == backend.OpFlush || v.Op == backend.OpZero) && v.Data == nil
}

func (v *forwardedCommand) Result(b []byte) ([]byte, int64) {
	return le.AppendUint16(b, uint16(v.status)), v.answerLen()
}

func (v *forwardedCommand) Free() {
	v.Reset()
	v.operationState = operationState{}
	forwardedCommands.Put(v)
}
