package main

import (
	"errors"
	"syscall"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/daemon/background"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/playground"
)

// Exit codes. Stable: scripts test them.
const (
	exitOK          = 0
	exitFailure     = 1
	exitUsage       = 2
	exitNotFound    = 3
	exitBusy        = 4
	exitExists      = 5
	exitUnreachable = 6
	exitDegraded    = 7
)

// errDegraded: it works, but not as it should.
var errDegraded = errors.New("degraded")

// exitTable says with which code each error ends the program. The first row
// that matches wins; anything else is exitFailure.
var exitTable = []struct {
	err  error
	code int
}{
	{plain.ErrUsage, exitUsage},
	{errDegraded, exitDegraded},
	{playground.ErrNotReady, exitDegraded},
	{control.ErrUnreachable, exitUnreachable},
	{backend.ErrUnreachable, exitUnreachable},
	{backend.ErrInvalid, exitUsage},
	{backend.ErrNotFound, exitNotFound},
	{backend.ErrExists, exitExists},
	{backend.ErrBusy, exitBusy},
	{syscall.EADDRINUSE, exitBusy},
}

func exitCode(err error) int {
	if err == nil {
		return exitOK
	}
	var server *playground.ExitError
	if errors.As(err, &server) && server.Code > exitFailure {
		return server.Code // what ended a server ends the command that started it
	}
	var gateway *background.EndedError
	if errors.As(err, &gateway) && gateway.Code > exitFailure {
		return gateway.Code
	}
	for _, row := range exitTable {
		if errors.Is(err, row.err) {
			return row.code
		}
	}
	return exitFailure
}
