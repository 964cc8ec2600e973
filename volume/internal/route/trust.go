package route

import "github.com/opencurve/curve-nbd/backend"

// trust records whether a server has every change that this open has made or seen in a copyset. A read at such a server
// needs no confirmation by its followers, even if it has lost the leadership unnoticed: see backend.FlagTrusted.
//
// A server earns trust by serving one change or one confirmed read, which shows that it led after the operation was
// sent. It loses the trust when any other server gets or answers an operation.
type trust struct {
	server backend.ServerID
	earned bool
	// generation grows whenever trust is lost. An operation that was sent in an earlier generation earns none.
	generation uint64
}

// noteServer notes that a server gets or answers an operation.
func (t *trust) noteServer(server backend.ServerID) {
	if server != t.server {
		t.server = server
		t.lose()
	}
}

func (t *trust) lose() {
	t.earned = false
	t.generation++
}

// sending sets or clears FlagTrusted of an operation that is about to be sent.
func (t *trust) sending(o *Operation) {
	t.noteServer(o.op.Server)
	o.generation = t.generation
	if !o.mayTrust {
		return
	}
	o.op.Flags &^= backend.FlagTrusted
	if t.earned {
		o.op.Flags |= backend.FlagTrusted
	}
}

// served takes note of an operation that has succeeded.
func (t *trust) served(o *Operation) {
	op := o.op
	confirmed := op.Kind == backend.OpRead && !op.Flags.Has(backend.FlagTrusted)
	committed := op.Kind.Changes() && op.Len > 0
	if confirmed || committed {
		t.noteServer(op.Server)
		t.earned = t.earned || o.generation == t.generation
	}
}

// DistrustLeaders makes the next read in each copyset a confirmed one. Call it after chunks have been changed by other
// means than this router's operations, and before they are read.
func (r *Router) DistrustLeaders() {
	if r == nil {
		return
	}
	for _, c := range r.copysets.Load().inOrder {
		c.mu.Lock()
		c.trust.lose()
		c.mu.Unlock()
	}
}
