package stream

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestNewcomersMakeRoomForEachOther(t *testing.T) {
	for _, tc := range []struct {
		name string
		// do is what two newcomers do, which is all there is room for.
		do func(first, second *handshakeSlot)
		// waits is how long the third is held up, cut who makes room.
		waits time.Duration
		cut   []string
	}{
		{"both silent for long", func(_, _ *handshakeSlot) { time.Sleep(time.Minute) }, 0, []string{"first"}},
		{"both just here", func(_, _ *handshakeSlot) {}, grace, []string{"first"}},
		{"one was heard, long ago", func(first, _ *handshakeSlot) { first.noteHeard(); time.Sleep(time.Minute) }, 0, []string{"second"}},
		{"one was heard, the other is just here", func(first, _ *handshakeSlot) { first.noteHeard() }, grace, []string{"second"}},
		{"both heard", func(first, second *handshakeSlot) {
			second.noteHeard()
			time.Sleep(time.Minute)
			first.noteHeard()
		}, 0, []string{"second"}},
		{"one has left", func(first, _ *handshakeSlot) { first.release() }, 0, nil},
		{"one leaves twice", func(first, _ *handshakeSlot) { first.release(); first.release() }, 0, nil},
		{"one leaves soon", func(_, second *handshakeSlot) { time.AfterFunc(grace/4, second.release) }, grace / 4, nil},
		{"one is heard while the third waits", func(first, _ *handshakeSlot) { time.AfterFunc(grace/4, first.noteHeard) }, grace, []string{"second"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newHandshakeSlots(2)
				var cut []string
				admit := func(name string) *handshakeSlot { return n.admit(func() { cut = append(cut, name) }) }
				first := admit("first")
				tc.do(first, admit("second"))
				before := time.Now()
				admit("third")
				if waited := time.Since(before); waited != tc.waits {
					t.Errorf("the third waited %v, want %v", waited, tc.waits)
				}
				if !slices.Equal(cut, tc.cut) {
					t.Errorf("cut off: %q, want %q", cut, tc.cut)
				}
			})
		})
	}
}

func TestNewcomerThatLostItsPlaceTakesNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newHandshakeSlots(1)
		first := n.admit(func() {})
		time.Sleep(grace)
		lost := false
		n.admit(func() { lost = true })
		first.noteHeard()
		first.release()
		time.Sleep(grace)
		n.admit(func() {})
		if !lost {
			t.Error("two have a place where there is one")
		}
	})
}
