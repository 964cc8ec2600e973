// Command gotgt serves a volume through the iSCSI target of github.com/gostor/gotgt, until Ctrl-C.
//
//	go run ./gateway/vdisk/examples/gotgt DIR VOLUME [HOST:]PORT
//
// It creates the data directory, and a volume of 1 GiB, if they are missing. HOST is 127.0.0.1 by default.
// gotgt asks for no password: whoever reaches the address can read and change the volume.
package main

import (
	"context"
	"errors"
	"log"
	"net"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/gostor/gotgt/pkg/api"
	"github.com/gostor/gotgt/pkg/config"
	_ "github.com/gostor/gotgt/pkg/port/iscsit" // registers the driver "iscsi"
	"github.com/gostor/gotgt/pkg/scsi"
	_ "github.com/gostor/gotgt/pkg/scsi/backingstore" // every target needs its "null"
	"github.com/gostor/gotgt/pkg/scsi/backingstore/remote"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/vdisk"
)

// target has no colon, as gotgt would cut the path of its store there.
const target = "iqn.2026-11.io.curve.vdisk"

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: gotgt DIR VOLUME [HOST:]PORT")
	}
	run, address := isolate, os.Args[3]
	if os.Args[0] == isolated {
		run = serve
	}
	if !strings.Contains(address, ":") {
		address = "127.0.0.1:" + address
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1], os.Args[2], address); err != nil {
		log.Fatal(err)
	}
}

// serve runs in the process that isolate starts.
func serve(ctx context.Context, dir, name, address string) (err error) {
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
	listener, err := inherit()
	if err != nil {
		return err
	}
	port := listener.Addr().(*net.TCPAddr).Port
	driver, err := newTarget(disk, inner(port))
	if err != nil {
		return err
	}
	log.Printf("serving iscsi://%s/%s/0, without a password", address, target)
	ended := make(chan error, 2)
	go func() { ended <- relay(listener, inner(port)) }()
	go func() { ended <- driver.Run(port) }()
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
		return driver.Close()
	}
}

// newTarget returns a target with the disk as its unit 0.
func newTarget(disk *vdisk.Disk, portal string) (scsi.SCSITargetDriver, error) {
	size, err := disk.Size()
	if err != nil {
		return nil, err
	}
	remote.Size = uint64(size) // gotgt reads it when it makes the unit
	unit := &config.BackendStorage{DeviceID: 1, Path: "RemBs:" + target, Online: true, BlockShift: 9}
	if err := scsi.InitSCSILUMapEx(unit, target, 0, vdisk.Gotgt{Disk: disk}); err != nil {
		return nil, err
	}
	// gotgt v0.2.2 would acknowledge these commands and do nothing. If they are refused, initiators write zeros.
	commands := scsi.GetLU(target, 0).DeviceProtocol.(scsi.SBCSCSIDeviceProtocol).SCSIDeviceOps
	for _, code := range []api.SCSICommandType{api.WRITE_SAME, api.WRITE_SAME_16, api.UNMAP} {
		commands[code] = scsi.NewSCSIDeviceOperation(scsi.SPCIllegalOp, nil, 0)
	}
	driver, err := scsi.NewTargetDriver("iscsi", scsi.NewSCSITargetService())
	if err != nil {
		return nil, err
	}
	return driver, driver.NewTarget(target, &config.Config{
		ISCSIPortals: []config.ISCSIPortalInfo{{Portal: portal}},
		ISCSITargets: map[string]config.ISCSITarget{target: {TPGTs: map[string][]uint64{"1": {0}}}},
	})
}
