// Package vdisk is the client library: it gives a Go program the volumes of any backend as disks, without a
// gateway process in between.
//
//	store, err := vdisk.ConnectCurveBS(ctx, vdisk.CurveBS{Conf: "client.conf", User: "alice"}, vdisk.Options{})
//	defer store.Close()
//	disk, err := store.Open(ctx, "alice/db")
//	_, err = disk.WriteAt(data, 4096)
//
// OpenDir, Connect, ConnectCurveBS and New return a Store. It is a gateway.Gateway within the program, so it
// renews leases, follows leaders and keeps other writers out as curve-nbd serve does.
//
// A Disk is a backend.Backend of github.com/pojntfx/go-nbd, and Gotgt makes it an api.RemoteBackingStore of
// github.com/gostor/gotgt. This package imports neither library; the programs in examples do.
//
// Errors match those of package backend with errors.Is. docs/guide/library.md is the guide.
package vdisk
