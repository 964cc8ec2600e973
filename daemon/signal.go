package daemon

import (
	"context"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// repeatedSignal is how long the first signal may be repeated: some programs, such as timeout, send
// it to the process and to its group.
const repeatedSignal = time.Second

// signalled is the cause of a context that a signal has ended. It reads as context.Canceled.
type signalled struct{ signal os.Signal }

func (signalled) Error() string { return context.Canceled.Error() }
func (signalled) Unwrap() error { return context.Canceled }

// UntilSignal returns a context that ends at the first SIGTERM, SIGINT or SIGHUP. Until stop is called, a second signal ends
// the process with exit code 1.
func UntilSignal(parent context.Context, log *slog.Logger) (ctx context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(parent)
	signals := make(chan os.Signal, 2) // the first may still be unread when the second comes
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT)
	if !signal.Ignored(syscall.SIGHUP) { // which systemd sends to a login session right after SIGTERM
		signal.Notify(signals, syscall.SIGHUP)
	}
	// Catch SIGPIPE, so that the server survives when the reader of its log exits, as `| head` does.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	go func() {
		var first time.Time
		for sig := range signals {
			if first.IsZero() {
				first = time.Now()
				cancel(signalled{sig})
			} else if time.Since(first) > repeatedSignal && sig != syscall.SIGHUP {
				log.Error("second signal: exiting at once, without flushing", "signal", sig.String())
				os.Exit(1)
			}
		}
	}()
	return ctx, func() {
		signal.Stop(signals)
		close(signals)
		cancel(nil)
	}
}
