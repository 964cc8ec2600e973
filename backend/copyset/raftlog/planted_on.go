//go:build planted

package raftlog

const plantable = true
