// Command vdiskbench measures a volume of any backend through package vdisk. A write run overwrites the
// volume's first SPAN bytes.
//
//	go run ./scripts/vdiskbench -curve-conf client.conf -curve-user alice alice/db write rand 4K 32 10 1G
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/docker/go-units"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/gateway/vdisk"
)

var (
	dir          = flag.String("dir", "", "a data `directory`")
	mds          = flag.String("mds", "", "the MDS of a cluster of curve-nbd, as `HOST:PORT,...`")
	tlsDir       = flag.String("tls-dir", "", "the `directory` with its certificates")
	noTLS        = flag.Bool("no-tls", false, "that cluster runs with --tls off")
	curveMDS     = flag.String("curve-mds", "", "the MDS of a CurveBS cluster, as `HOST:PORT,...`")
	curveConf    = flag.String("curve-conf", "", "or the `client.conf` that names them")
	curveUser    = flag.String("curve-user", "", "the `user` there")
	passwordFile = flag.String("curve-password-file", "", "a `file` with the password of root")
	create       = flag.String("create", "", "create the volume with this `size`, if it is missing")
)

func main() {
	log.SetFlags(0)
	flag.Usage = func() {
		log.Print("usage: vdiskbench FLAGS VOLUME read|write rand|seq BLOCK DEPTH SECONDS SPAN\nSizes take K, M, G and T.")
		flag.PrintDefaults()
	}
	flag.Parse()
	if flag.NArg() != 7 {
		flag.Usage()
		os.Exit(2)
	}
	l, err := parseLoad(flag.Args()[1:])
	if err != nil {
		log.Print(err)
		os.Exit(2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // the first signal ends the run, and the second the program
	if err := measure(ctx, flag.Arg(0), l); err != nil {
		log.Fatal(err)
	}
}

func measure(ctx context.Context, name string, l load) (err error) {
	store, err := openStore(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	if *create != "" {
		size, err := units.RAMInBytes(*create)
		if err == nil {
			err = store.Create(ctx, name, size)
		}
		if err != nil && !errors.Is(err, backend.ErrExists) {
			return fmt.Errorf("-create: %w", err)
		}
	}
	disk, err := store.Open(ctx, name)
	if err != nil {
		return err
	}
	r, err := l.run(ctx, disk)
	if err == nil {
		fmt.Println(r)
	}
	return err
}

func openStore(ctx context.Context) (_ *vdisk.Store, err error) {
	list := func(s string) []string { return strings.FieldsFunc(s, func(r rune) bool { return r == ',' }) }
	switch curve := *curveMDS + *curveConf; {
	case *dir != "" && *mds+curve == "":
		return vdisk.OpenDir(*dir, vdisk.Options{})
	case *mds != "" && *dir+curve == "":
		return vdisk.Connect(ctx, vdisk.Cluster{MDS: list(*mds), TLSDir: *tlsDir, NoTLS: *noTLS}, vdisk.Options{})
	case curve != "" && *dir+*mds == "":
		c := vdisk.CurveBS{MDS: list(*curveMDS), Conf: *curveConf, User: *curveUser}
		if *passwordFile != "" {
			if c.Password, err = curvebs.ReadPassword(*passwordFile); err != nil {
				return nil, err
			}
		}
		return vdisk.ConnectCurveBS(ctx, c, vdisk.Options{})
	}
	return nil, errors.New("give one of -dir, -mds, -curve-mds and -curve-conf")
}
