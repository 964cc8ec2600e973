// Command gonbd serves a volume through the NBD server of github.com/pojntfx/go-nbd, until Ctrl-C.
//
//	go run ./gateway/vdisk/examples/gonbd DIR VOLUME SOCKET
//
// It creates the data directory, and a volume of 1 GiB, if they are missing. Only its user can connect.
package main

import (
	"context"
	"errors"
	"log"
	"net"
	"os"
	"os/signal"
	"syscall"

	nbdbackend "github.com/pojntfx/go-nbd/pkg/backend"
	"github.com/pojntfx/go-nbd/pkg/server"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/vdisk"
)

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: gonbd DIR VOLUME SOCKET")
	}
	syscall.Umask(0o077) // go-nbd serves whoever can open the socket
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := serve(ctx, os.Args[1], os.Args[2], os.Args[3]); err != nil {
		log.Fatal(err)
	}
}

// writeThrough makes each write durable. go-nbd v0.3.2 offers no flush, so its clients count on that.
type writeThrough struct{ nbdbackend.Backend }

func (w writeThrough) WriteAt(p []byte, off int64) (int, error) {
	n, err := w.Backend.WriteAt(p, off)
	if err != nil {
		return n, err
	}
	return n, w.Sync()
}

func serve(ctx context.Context, dir, name, socket string) (err error) {
	store, err := vdisk.OpenDir(dir, vdisk.Options{}) // or vdisk.Connect, or vdisk.ConnectCurveBS
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	if err := store.Create(ctx, name, 1<<30); err != nil && !errors.Is(err, backend.ErrExists) {
		return err
	}
	disk, err := store.Open(ctx, name)
	if err != nil {
		return err
	}
	listener, err := net.Listen("unix", socket)
	if err != nil {
		return err
	}
	defer listener.Close()
	context.AfterFunc(ctx, func() { listener.Close() })
	log.Printf("serving nbd+unix:///%s?socket=%s", name, socket)
	for {
		conn, err := listener.Accept()
		if ctx.Err() != nil {
			return nil
		} else if err != nil {
			return err
		}
		go func() {
			defer conn.Close()
			if err := server.Handle(conn, []*server.Export{{Name: name, Backend: writeThrough{disk}}}, nil); err != nil {
				log.Print(err)
			}
		}()
	}
}
