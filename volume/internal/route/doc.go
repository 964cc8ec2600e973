// Package route sends the operations of one open volume to the leaders of their copysets, on
// backend.Replicas. It knows operations and their Callers, but not the requests that they are a part of.
//
// A Router (router.go) knows the leader of each copyset (route.go), decides what to do about errors
// (retry.go), numbers the changes, so that one that is sent again never undoes a newer one (window.go),
// and reports stalls (stall.go).
//
// The failover scripts and the simulation of package volume test it as a whole.
package route
