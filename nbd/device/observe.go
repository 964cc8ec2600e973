package device

import "github.com/opencurve/curve-nbd/nbd/kernel"

// observer is the part of kernel.System whose calls never wait for a device. Until a device has its sockets, the
// manager makes no other call about it. Such a call could deadlock: it would wait for sockets that only the manager can
// supply.
type observer interface {
	Connection(index int) (kernel.State, error)
	Activity(index int) (kernel.Activity, error)
}

// stateOnly adapts a System that does not implement observer.
type stateOnly struct{ System }

func (s stateOnly) Connection(index int) (kernel.State, error) { return s.State(index) }
func (stateOnly) Activity(int) (kernel.Activity, error)        { return kernel.Activity{}, nil }

func observerOf(s System) observer {
	if o, ok := s.(observer); ok {
		return o
	}
	return stateOnly{s}
}
