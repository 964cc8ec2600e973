// Package testkit tests the contract of package backend. Every implementation of backend.Chunks
// runs TestChunks, and every implementation of backend.Meta runs TestMeta. A rule of the contract
// without a test here is a gap.
//
// The function open returns an empty store for each test.
//
// TestSnapshots, TestLayers, TestClones and TestReplicas test the optional interfaces of backend.Traits.
// They need Meta and Chunks together, and get them from a WithBackend.
package testkit
