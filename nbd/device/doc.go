// Package device maps volumes to block devices of the kernel, /dev/nbdN. The devices
// survive broken connections and restarts of the gateway: a state file has what is mapped.
//
// A device has one or more connections, which are socket pairs between the kernel and the gateway's NBD server. When
// one breaks, the kernel resends its unanswered requests. An old write must not land after a newer one. So the device's
// keeper, the goroutine that runs mapping.keep, first waits until the broken connection has no request in flight, and
// then gives the kernel a fresh one.
//
//	          Map                       a connection breaks
//	connecting ──► attached ────────────────────────────────► reattaching
//	                 │  ▲  all connections are there again        │
//	           Unmap │  └────────────────────────────────────────┘
//	                 ▼                 the gateway starts ────────┘
//	             detaching
//
// A device that another program has disconnected is dropped from the state file. A device whose volume has had another
// writer meanwhile enters StateMoved, and fails all requests (fence.go).
package device
