package volume

import (
	"sync"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
)

// parts are requests that the volume makes to serve another one, which has passed its checks and limits.
type parts struct {
	of      *Request
	pending sync.WaitGroup
	failed  atomic.Pointer[error]
	data    atomic.Bool // one was not a hole
}

// add returns a request, which the caller must submit.
func (p *parts) add(op backend.OpKind, off, length int64, data []byte) *Request {
	p.pending.Add(1)
	return &Request{Op: op, Off: off, Len: length, Data: data, Arrived: p.of.Arrived, Wanted: p.of.Wanted, Done: p}
}

// RequestDone implements Completer.
func (p *parts) RequestDone(r *Request) {
	if r.Err != nil {
		p.failed.CompareAndSwap(nil, &r.Err)
	}
	if !r.Hole {
		p.data.Store(true)
	}
	p.pending.Done()
}

// wait returns the first error, when all are complete.
func (p *parts) wait() error {
	p.pending.Wait()
	if err := p.failed.Load(); err != nil {
		return *err
	}
	return nil
}

// submitPart starts r on the volume's own chunks, also while it is closing. The caller has entered it.
func (v *Volume) submitPart(r *Request) {
	r.volume, r.cursor, r.hole, r.own, r.paid = v, r.Off, noHole, true, true
	v.resolvers.Add(1) // until it is complete
	v.proceed(r)
}
