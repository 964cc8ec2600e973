package vdisk_test

import (
	"context"
	"crypto/rand"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/vdisk"
	"github.com/opencurve/curve-nbd/operate/playground"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/curvetest"
	"github.com/opencurve/curve-nbd/testkit/need"
)

func TestDirectory(t *testing.T) {
	dir := t.TempDir()
	store, err := vdisk.OpenDir(dir, vdisk.Options{})
	disk := create(t, keep(t, store, err), "v", 1<<30)
	exercise(t, disk)
	data := write(t, disk, 5, 100)
	is(t, "create again", store.Create(t.Context(), "v", 1<<30), backend.ErrExists)
	is(t, "open what is not there", errorOf(store.Open(t.Context(), "w")), backend.ErrNotFound)
	is(t, "a second store", errorOf(vdisk.OpenDir(dir, vdisk.Options{})), backend.ErrBusy)
	is(t, "close", store.Close(), nil)

	store, err = vdisk.OpenDir(dir, vdisk.Options{})
	disk, err = keep(t, store, err).OpenReadOnly(t.Context(), "v")
	is(t, "open", err, nil)
	want(t, disk, 5, data)
}

// share checks the leases of two stores on one cluster. It returns a disk of the second.
func share(t *testing.T, first, second *vdisk.Store, name string) *vdisk.Disk {
	t.Helper()
	writer := create(t, first, name, 10<<30)
	exercise(t, writer)
	is(t, "a second writer", errorOf(second.Open(t.Context(), name)), backend.ErrBusy)
	reader, err := second.OpenReadOnly(t.Context(), name)
	is(t, "a reader beside the writer", err, nil)
	want(t, reader, 7, write(t, writer, 7, 5000))
	is(t, "close", writer.Close(), nil)

	writer, err = first.Open(t.Context(), name)
	is(t, "a writer beside the reader", err, nil)
	data := write(t, writer, 7, 5000)
	want(t, reader, 7, data)
	is(t, "close", writer.Close(), nil)
	is(t, "close the reader", reader.Close(), nil)

	writer, err = second.Open(t.Context(), name)
	is(t, "the next writer", err, nil)
	want(t, writer, 7, data)
	return writer
}

func TestCurveBS(t *testing.T) {
	mds, conf := curvetest.MDS(t), filepath.Join(t.TempDir(), "client.conf")
	is(t, "write client.conf", os.WriteFile(conf, []byte("mds.listen.addr="+strings.Join(mds, ",")+"\n"), 0o600), nil)
	connect := func(c vdisk.CurveBS) *vdisk.Store {
		store, err := vdisk.ConnectCurveBS(t.Context(), c, vdisk.Options{})
		return keep(t, store, err)
	}
	disk := share(t, connect(vdisk.CurveBS{MDS: mds, User: "vdisk"}), connect(vdisk.CurveBS{Conf: conf, User: "vdisk"}), "vdisk/"+rand.Text())
	is(t, "trim", disk.Trim(0, 4096), backend.ErrNotSupported)
}

func TestCluster(t *testing.T) {
	program := filepath.Join(t.TempDir(), "curve-nbd")
	is(t, "find the sources", testkit.DependOnSources("../.."), nil)
	is(t, "build", need.Program(program), nil)
	for i, mode := range []pki.Mode{pki.ModeRequire, pki.ModeOff} {
		t.Run("tls "+string(mode), func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			servers, tlsDir := &playground.Cluster{Dir: filepath.Join(t.TempDir(), "c"), Program: program}, t.TempDir()
			t.Cleanup(func() { _ = servers.Down(context.Background(), syscall.SIGKILL) })
			status, err := servers.Up(ctx, playground.Options{Chunkservers: 1, Copysets: 2, Port: 22100 + 100*i, TLS: mode, TLSDir: tlsDir})
			is(t, "start the cluster", err, nil)
			c := vdisk.Cluster{MDS: []string{status.MDS[0].Address}, TLSDir: tlsDir}
			if mode == pki.ModeOff {
				c.TLSDir, c.NoTLS = "", true
			}
			connect := func(o vdisk.Options) *vdisk.Store {
				store, err := vdisk.Connect(ctx, c, o)
				return keep(t, store, err)
			}
			former := share(t, connect(vdisk.Options{}), connect(vdisk.Options{}), "v")
			disk, err := connect(vdisk.Options{TakeOver: true}).Open(ctx, "v")
			is(t, "take over", err, nil)
			data := write(t, disk, 0, 4096)
			is(t, "a write of the former owner", errorOf(former.WriteAt(make([]byte, 4096), 0)), backend.ErrStaleEpoch)
			is(t, "its close", former.Close(), backend.ErrStaleEpoch)
			want(t, disk, 0, data)
		})
	}
}

// None of these gets as far as to connect.
func TestBadPlacesAreRefused(t *testing.T) {
	ctx, o, mds := t.Context(), vdisk.Options{}, []string{"127.0.0.1:22999"}
	is(t, "no directory", errorOf(vdisk.OpenDir("", o)), backend.ErrInvalid)
	is(t, "no MDS", errorOf(vdisk.Connect(ctx, vdisk.Cluster{NoTLS: true}, o)), backend.ErrInvalid)
	is(t, "TLS and none", errorOf(vdisk.Connect(ctx, vdisk.Cluster{MDS: mds, NoTLS: true, TLSDir: t.TempDir()}, o)), backend.ErrInvalid)
	is(t, "no certificate", errorOf(vdisk.Connect(ctx, vdisk.Cluster{MDS: mds, TLSDir: t.TempDir()}, o)), pki.ErrNoCertificate)
	is(t, "no user", errorOf(vdisk.ConnectCurveBS(ctx, vdisk.CurveBS{MDS: mds}, o)), backend.ErrInvalid)
	conf := filepath.Join(t.TempDir(), "client.conf")
	is(t, "two clusters", errorOf(vdisk.ConnectCurveBS(ctx, vdisk.CurveBS{MDS: mds, Conf: conf, User: "u"}, o)), backend.ErrInvalid)
	is(t, "no client.conf", errorOf(vdisk.ConnectCurveBS(ctx, vdisk.CurveBS{Conf: conf, User: "u"}, o)), os.ErrNotExist)
}
