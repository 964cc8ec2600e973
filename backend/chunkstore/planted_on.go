//go:build planted

package chunkstore

const plantable = true
