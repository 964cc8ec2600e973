package raftgroup

import "github.com/opencurve/curve-nbd/internal/waits"

// Broadcast wakes all that wait for a change. Call Wait before you look at what may change, so
// that you miss no change.
type Broadcast struct{ all waits.Broadcast }

// Wait returns a channel that the next Wake closes.
func (b *Broadcast) Wait() <-chan struct{} { return b.all.Wait() }

// Wake wakes all that wait now.
func (b *Broadcast) Wake() { b.all.Wake() }
