package daemon

import (
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/events"
	"github.com/opencurve/curve-nbd/pki"
)

// crashEvent returns an event if the last gateway on a control socket has died, and else nil. A gateway that stops or
// is replaced removes its socket, so only a dead one leaves a socket on which nobody listens.
//
// A record in the metadata would also survive a reboot. But a gateway that stops while the MDS is down could not remove
// it, and would seem to have crashed.
func crashEvent(controlPath string) *events.Event {
	left, err := os.Lstat(controlPath)
	if err != nil || !errors.Is(endpoint.Listening(controlPath), unix.ECONNREFUSED) {
		return nil
	}
	detail := fmt.Sprintf("it has started again now; the process that died had run on unix:%s since %s", controlPath, left.ModTime().UTC().Format(time.RFC3339))
	return &events.Event{Source: events.System, Who: "gateway", Action: "gateway crashed", Subject: pki.HostName(), Detail: detail}
}
