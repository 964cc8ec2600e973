package socket

import "context"

// Shutdown stops a gRPC server: it closes the listeners and waits for the calls in progress. When ctx ends first,
// it cancels the calls, waits for their handlers, and returns the error of ctx.
func Shutdown(ctx context.Context, server interface {
	GracefulStop()
	Stop()
}) error {
	done := make(chan struct{})
	go func() {
		defer close(done)
		server.GracefulStop()
	}()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		server.Stop()
		<-done
		return ctx.Err()
	}
}
