package chunkserver

import "sync/atomic"

// admission bounds the operations under way in the whole server, by count and by bytes of payload.
// More are refused at once, so that the client backs off and no queue grows here.
type admission struct {
	maxOps, maxBytes int64
	ops, bytes       atomic.Int64
	refused          atomic.Int64
}

// admit counts an operation, or refuses it if a limit is reached. The limit of bytes never refuses the only operation
// with a payload.
func (a *admission) admit(bytes int64) bool {
	ops, total := a.ops.Add(1), a.bytes.Add(bytes)
	if ops > a.maxOps || bytes > 0 && total > a.maxBytes && total != bytes {
		a.release(bytes)
		a.refused.Add(1)
		return false
	}
	return true
}

// release ends an admitted operation.
func (a *admission) release(bytes int64) {
	a.bytes.Add(-bytes)
	a.ops.Add(-1)
}
