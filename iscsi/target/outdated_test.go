package target_test

import (
	"bytes"
	"errors"
	"testing"

	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/iscsi"
)

func TestWriteOfADeadHostDoesNotReplaceThatOfAnother(t *testing.T) {
	t.Parallel()
	p := serve(t, setup{})
	dead, heir := p.loginAs(t, initiatorName+"a"), p.loginAs(t, initiatorName+"b")
	newer := pattern(blockSize, 2)
	heir.store(0, 0, newer)
	dead.start(&command{cdb: write10(0, 1), write: true, expected: blockSize, data: pattern(blockSize, 1), attached: blockSize})
	dead.want(iscsi.OpNopIn)
	answer := dead.want(iscsi.OpScsiResponse)
	if answer.BHS[3] == good || !bytes.Equal(heir.load(0, 0, 1), newer) {
		t.Errorf("the write has status %#x, or has landed", answer.BHS[3])
	}
}

// An initiator logs in again after such a logout, with all that it has cached.
func TestLogoutThatTheTargetHasAskedForIsNoGoodbye(t *testing.T) {
	p := serve(t, setup{})
	i := p.login(t)
	i.store(0, 0, pattern(blockSize, 1))
	drained := make(chan error, 1)
	go func() { drained <- p.server.Drain(t.Context()) }()
	i.want(iscsi.OpAsyncMessage)
	i.logout(iscsi.LogoutSession, 0)
	must(t, <-drained)

	other, err := p.gateway.Open(t.Context(), volumeOf(0))
	must(t, err)
	defer other.Release()
	err = other.Attachment().Enter(t.Context(), attach.Applicant{Writer: attach.Writer{Name: initiatorName, Host: true}}, false)
	if !errors.Is(err, attach.ErrOutdated) {
		t.Errorf("the host enters with error %v", err)
	}
}
