// Package backend is the contract between a volume and the storage behind it.
//
// Every storage implements two interfaces: Chunks for data, and Meta for names, segments and
// leases. Its Traits say which optional interfaces it has too, and what it lacks. The package also has
// their types: ids (ids.go), the geometry of a volume (geometry.go), an operation on a chunk (op.go)
// and the errors (errors.go). It imports no other package of this module.
//
// # Durability
//
// A backend is a disk with a write cache. A power cut may lose an acknowledged write, unless a
// flush or the FUA flag has made it durable. Replicas acknowledge only what is durable.
//
// # Fencing
//
// Every open of a volume gets a new Epoch from Meta, and each Op carries it. Once Chunks has seen
// an epoch of a volume, operations with an older one fail with ErrStaleEpoch. So a gateway that has
// lost a volume cannot write to it.
//
// # Conformance
//
// Every implementation passes the tests of testkit.
package backend
