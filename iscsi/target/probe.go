package target

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/iscsi"
)

// probeISID marks the login of a Probe, whose early end is not worth a warning.
var probeISID = iscsi.ISID{byte(iscsi.ISIDRandom) << 6, 'p', 'r', 'o', 'b', 'e'}

// Probe asks the portal at HOST:PORT whether it admits an initiator to a target. It ends the login before the authentication,
// so it needs no secret and disturbs no session.
func Probe(ctx context.Context, portal, initiator, target string) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", portal)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })()

	text := iscsi.AppendText(nil, iscsi.Pair{Key: "InitiatorName", Value: initiator}, iscsi.Pair{Key: "TargetName", Value: target},
		iscsi.Pair{Key: "AuthMethod", Value: "CHAP,None"})
	var header iscsi.BHS
	(&iscsi.LoginRequest{Current: iscsi.StageSecurity, ISID: probeISID, DataLength: len(text)}).Encode(&header)
	if _, err = conn.Write(slices.Concat(header[:], text, make([]byte, iscsi.Padded(len(text))-len(text)))); err == nil {
		_, err = io.ReadFull(conn, header[:])
	}
	var answer iscsi.LoginResponse
	if err = cmp.Or(err, answer.Decode(&header)); err == nil && answer.Status != iscsi.StatusSuccess {
		return fmt.Errorf("it refuses the login: %v", answer.Status)
	}
	return err
}
