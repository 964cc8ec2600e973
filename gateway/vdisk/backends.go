package vdisk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/storage/embedded"
)

// OpenDir opens a data directory, and creates it if it is missing or empty. backend.ErrBusy while another
// Store or a gateway has it.
func OpenDir(dir string, o Options) (*Store, error) {
	if dir == "" {
		return nil, fmt.Errorf("%w: no data directory is named", backend.ErrInvalid)
	}
	o = o.withDefaults()
	keys := pki.Config{Dir: pki.DefaultDir(), StoreKey: o.StoreKey}.StoreKeys()
	b, err := embedded.Open(dir, embedded.Options{Owner: o.Owner, Log: o.Log, StoreKeys: keys, LeaveSecrets: true})
	if err != nil {
		return nil, err
	}
	return newStore(b.Meta(), b.Chunks(), o, b.Close), nil
}

// Cluster says how to reach a cluster of curve-nbd.
type Cluster struct {
	// MDS has the address of each MDS, as HOST:PORT. Required.
	MDS []string
	// TLSDir is the --tls-dir of a gateway or an MDS of the cluster; "" for the program's default.
	TLSDir string
	// NoTLS is for a cluster that runs with --tls off.
	NoTLS bool
}

// Connect returns a cluster of curve-nbd once an MDS has answered. The program has the role of a gateway there.
// pki.ErrNoCertificate, backend.ErrUnreachable, backend.ErrInvalid.
func Connect(ctx context.Context, c Cluster, o Options) (*Store, error) {
	o = o.withDefaults()
	links, err := c.links(o)
	if err != nil {
		return nil, err
	}
	meta, err := remote.DialMeta(c.MDS, remote.MetaOptions{Dialer: links.Dial(pki.MDS)})
	if err != nil {
		return nil, err
	}
	if _, err := meta.Servers(ctx); err != nil {
		return nil, errors.Join(err, meta.Close())
	}
	links.CatchUp(ctx, meta.Addresses())
	chunks := remote.NewChunks(meta, remote.Options{Client: o.Owner, Cores: runtime.GOMAXPROCS(0), Dial: links.Dial(pki.Chunkserver), Logger: o.Log})
	following, unfollow := context.WithCancel(context.Background())
	var follower sync.WaitGroup
	follower.Go(func() { links.Follow(following, meta.Addresses) })
	return newStore(meta, chunks, o, func() error {
		unfollow()
		follower.Wait()
		return errors.Join(chunks.Close(), meta.Close())
	}), nil
}

// links are nil without TLS.
func (c Cluster) links(o Options) (*pki.Links, error) {
	switch {
	case len(c.MDS) == 0:
		return nil, fmt.Errorf("%w: no MDS is named: give HOST:PORT of each", backend.ErrInvalid)
	case c.NoTLS && c.TLSDir != "":
		return nil, fmt.Errorf("%w: NoTLS and TLSDir contradict each other: give one", backend.ErrInvalid)
	case c.NoTLS:
		return nil, nil
	}
	name, err := os.Hostname()
	if err != nil || pki.CheckName(name) != nil {
		name = "server" // as a gateway on this machine calls itself
	}
	links, err := pki.OpenLinks(cmp.Or(c.TLSDir, pki.DefaultDir()), pki.ModeRequire,
		pki.Options{Role: pki.Gateway, Name: name, Logger: o.Log})
	if errors.Is(err, pki.ErrNoCertificate) {
		err = fmt.Errorf("%w: TLSDir must be the --tls-dir of a gateway or an MDS; a cluster without TLS needs NoTLS", err)
	}
	return links, err
}

// CurveBS says how to reach a CurveBS cluster. For its other settings, pass a curvebs.Cluster to New.
type CurveBS struct {
	// MDS has the address of each MDS, as HOST:PORT. Conf is the path of a client.conf that has them. One of
	// the two is required.
	MDS  []string
	Conf string
	// User owns the volumes. Required. Only root has a Password.
	User, Password string
}

// ConnectCurveBS returns a CurveBS cluster once an MDS has accepted the user. backend.ErrUnreachable,
// backend.ErrDenied, backend.ErrInvalid.
func ConnectCurveBS(ctx context.Context, c CurveBS, o Options) (_ *Store, err error) {
	if c.Conf != "" {
		if len(c.MDS) > 0 {
			return nil, fmt.Errorf("%w: MDS and Conf both name the CurveBS cluster: give one", backend.ErrInvalid)
		}
		if c.MDS, err = curvebs.ReadConf(c.Conf); err != nil {
			return nil, err
		}
	}
	o = o.withDefaults()
	cluster, err := curvebs.Connect(ctx, curvebs.Options{MDS: c.MDS, User: c.User, Password: c.Password, Owner: o.Owner, Log: o.Log})
	if err != nil {
		return nil, err
	}
	return newStore(cluster.Meta(), cluster.Chunks(), o, cluster.Close), nil
}
