package target_test

import (
	"fmt"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/iscsi"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

func TestAUnitThatRollsBackLeavesTheOthersInReach(t *testing.T) {
	tier.SkipQuick(t)
	b, err := embedded.Open(t.TempDir(), embedded.Options{})
	must(t, err)
	s := setup{luns: []int{0, 1}}
	p := newPortal(b.Meta(), b.Chunks(), s)
	p.makeTarget(t, s)
	p.listen(t, s, b.Close)
	snapshot := volumeOf(1) + "@s"
	_, err = p.gateway.CreateSnapshots(t.Context(), []string{snapshot})
	must(t, err)
	_, err = p.gateway.BeginRollback(t.Context(), snapshot, true)
	must(t, err)

	i := p.login(t)
	i.store(0, 0, pattern(4096, 1))
	i.do(command{cdb: testUnitReady(), lun: 1}) // the unit attention of a new session
	if r := i.do(command{cdb: read10(0, 1), lun: 1, read: true, expected: blockSize}); r.status != checkCondition || r.code() != 0x040b {
		t.Errorf("a read during the rollback: %v, want NOT READY", r)
	}
	must(t, p.gateway.FinishRollback(t.Context(), snapshot, func(_, _ int64) {}))
	eventually(t, "the unit becomes ready in the same session", func() bool {
		return i.do(command{cdb: testUnitReady(), lun: 1}).status == good
	})
	i.store(1, 0, pattern(4096, 2))
}

func TestAUnitWithDamagedReservationsLeavesTheOthersInReach(t *testing.T) {
	b, err := embedded.OpenMemory(embedded.Options{})
	must(t, err)
	s := setup{luns: []int{0, 1}}
	s.options.Records = b.Meta()
	p := newPortal(b.Meta(), b.Chunks(), s)
	p.makeTarget(t, s)
	p.listen(t, s, b.Close)
	v, err := p.gateway.Volume(t.Context(), volumeOf(1))
	must(t, err)
	_, err = p.meta.PutRecord(t.Context(), fmt.Sprint("iscsi-pr/", uint64(v.ID)), []byte("{"), 0)
	must(t, err)

	i := p.login(t)
	i.store(0, 0, pattern(4096, 1))
	if r := i.do(command{cdb: read10(0, 1), lun: 1, read: true, expected: blockSize}); r.status != checkCondition || r.code() != 0x2500 {
		t.Errorf("a read of the unit whose reservations are unknown: %v, want LOGICAL UNIT NOT SUPPORTED", r)
	}
}

// lateListener delays the goroutines of its first connection after each read and write, as a busy
// machine may.
type lateListener struct {
	net.Listener
	accepted bool
}

func firstIsLate(l net.Listener) net.Listener { return &lateListener{Listener: l} }

func (l *lateListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil && !l.accepted {
		c, l.accepted = lateConn{c.(*net.TCPConn)}, true
	}
	return c, err
}

type lateConn struct{ *net.TCPConn }

func (c lateConn) SyscallConn() (syscall.RawConn, error) {
	raw, err := c.TCPConn.SyscallConn()
	return lateRaw{raw}, err
}

type lateRaw struct{ syscall.RawConn }

const lateness = 25 * time.Millisecond

func (r lateRaw) Read(f func(uintptr) bool) error {
	defer time.Sleep(lateness)
	return r.RawConn.Read(f)
}

func (r lateRaw) Write(f func(uintptr) bool) error {
	defer time.Sleep(lateness)
	return r.RawConn.Write(f)
}

// An initiator that gets an answer from the old session takes the reset for over, and does not
// expect the unit attention of the next session.
func TestAColdResetEndsTheSessionsBeforeItsAnswerAndNoLaterOnes(t *testing.T) {
	p := serve(t, setup{listen: firstIsLate})
	i, other := p.login(t), p.loginAs(t, otherName)
	if got := i.managed(i.manage(iscsi.TaskRequest{Function: iscsi.TargetColdReset})); got != iscsi.TaskComplete {
		t.Fatalf("result %d", got)
	}
	_, _ = other.nc.Write(other.frames(&command{cdb: testUnitReady()})) // it may be closed already
	if _, err := other.read(); err == nil {
		t.Error("a session answers after the reset")
	}
	later := p.loginAs(t, otherName)
	i.wantClosed()
	later.alive()
}

// pausingListener gives connections whose reads pause after they have checked their deadline, while pause is set.
type pausingListener struct {
	net.Listener
	pause *atomic.Pointer[func()]
}

func (l pausingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return pausingConn{c.(*net.TCPConn), l.pause}, nil
}

type pausingConn struct {
	*net.TCPConn
	pause *atomic.Pointer[func()]
}

func (c pausingConn) SyscallConn() (syscall.RawConn, error) {
	raw, err := c.TCPConn.SyscallConn()
	return pausingRaw{raw, c.pause}, err
}

type pausingRaw struct {
	syscall.RawConn
	pause *atomic.Pointer[func()]
}

func (r pausingRaw) Read(f func(uintptr) bool) error {
	return r.RawConn.Read(func(fd uintptr) bool {
		if pause := r.pause.Swap(nil); pause != nil {
			(*pause)()
		}
		return f(fd)
	})
}

func TestAReadThatHasBegunBeforeAColdResetBringsNoCommand(t *testing.T) {
	var pause atomic.Pointer[func()]
	p := serve(t, setup{listen: func(l net.Listener) net.Listener { return pausingListener{l, &pause} }})
	other := p.loginAs(t, otherName)
	paused, resume := make(chan struct{}), make(chan struct{})
	pause.Store(new(func() { close(paused); <-resume }))
	pdu := other.frames(&command{cdb: testUnitReady()})
	other.raw(pdu[:1]) // so that a read begins
	<-paused
	i := p.login(t)
	got := i.managed(i.manage(iscsi.TaskRequest{Function: iscsi.TargetColdReset}))
	other.raw(pdu[1:])
	close(resume)
	if _, err := other.read(); err == nil || got != iscsi.TaskComplete {
		t.Errorf("result %d; the other session answers after the reset: %v", got, err == nil)
	}
}

func TestALoginMeetsNothingOfASessionThatWasClosedBefore(t *testing.T) {
	p := serve(t, setup{listen: firstIsLate})
	old := p.login(t)
	if r := old.do(command{cdb: []byte{0x16, 0, 0, 0, 0, 0}}); r.status != good {
		t.Fatalf("RESERVE(6): %v", r)
	}
	old.close()
	i := p.dial(t)
	i.isid[5]++
	_, err := i.tryLogin(i.loginKeys(), usual...)
	must(t, err)
	if sessions := p.server.Sessions(targetName); len(sessions) != 1 {
		t.Errorf("%d sessions after the login", len(sessions))
	}
	if r := i.settled(); r.status != good {
		t.Errorf("the new session gets %v", r)
	}
}
