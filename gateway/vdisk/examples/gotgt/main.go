// Command gotgt serves a volume through the iSCSI target of github.com/gostor/gotgt, until Ctrl-C.
//
//	go run ./gateway/vdisk/examples/gotgt DIR VOLUME PORT
//
// It creates the data directory, and a volume of 1 GiB, if they are missing.
//
// gotgt listens on every address of the machine, and asks for no password: whoever reaches the port can read
// and change the volume.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"syscall"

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
		log.Fatal("usage: gotgt DIR VOLUME PORT")
	}
	port, err := strconv.ParseUint(os.Args[3], 10, 16)
	if err != nil || port == 0 {
		log.Fatalf("%q is no port", os.Args[3])
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := serve(ctx, os.Args[1], os.Args[2], int(port)); err != nil {
		log.Fatal(err)
	}
}

func serve(ctx context.Context, dir, name string, port int) (err error) {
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
	portal := fmt.Sprintf("127.0.0.1:%d", port)
	driver, err := newTarget(disk, portal)
	if err != nil {
		return err
	}
	log.Printf("serving iscsi://%s/%s/0, and on all other addresses, without a password", portal, target)
	ended := make(chan error, 1)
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
	// Not thin: gotgt v0.2.2 acknowledges UNMAP without calling Unmap.
	unit := &config.BackendStorage{DeviceID: 1, Path: "RemBs:" + target, Online: true, BlockShift: 9}
	if err := scsi.InitSCSILUMapEx(unit, target, 0, vdisk.Gotgt{Disk: disk}); err != nil {
		return nil, err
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
