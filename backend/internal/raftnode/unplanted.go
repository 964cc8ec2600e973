//go:build !planted

package raftnode

// instrument changes nothing in the product: see planted.go.
func instrument(_ *Node, o Options) Options { return o }
