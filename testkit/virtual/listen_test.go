package virtual

import (
	"errors"
	"net"
	"testing"
)

func TestDeadProcessDoesNotTakeThePortOfItsSuccessor(t *testing.T) {
	n := NewNetwork(1)
	dead := n.Start("10.0.0.1")
	dead.Kill()
	defer n.Start("10.0.0.1").Listen(1).Close()

	late := dead.Listen(1)
	late.Close()
	if _, err := late.Accept(); !errors.Is(err, net.ErrClosed) {
		t.Errorf("the dead process accepts: %v", err)
	}
	if _, err := n.Start("10.0.0.2").Dial(t.Context(), "10.0.0.1:1"); err != nil {
		t.Errorf("the live process is not reached: %v", err)
	}
}
