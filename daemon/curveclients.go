package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/operate/store"
)

// maxCurveClients bounds the clients of CurveBS that a gateway has beside its own store.
const maxCurveClients = 256

// curveLogin identifies a client of CurveBS. Shared has the same meaning as in curvebs.Options.
type curveLogin struct {
	Cluster string `json:"cluster"`
	User    string `json:"user"`
	Shared  bool   `json:"shared,omitempty"`
}

// curveAccess is what a device's record needs to reach its volume again: the text of device.Spec.Store.
type curveAccess struct {
	curveLogin
	MDS          []string `json:"mds"`
	PasswordFile string   `json:"password_file,omitempty"`
}

// maxCurveAccess bounds the bytes of an encoded curveAccess.
const maxCurveAccess = 64 << 10

func decodeCurveAccess(text string) (a curveAccess, err error) {
	if len(text) > maxCurveAccess {
		return a, fmt.Errorf("it has more than %d bytes", maxCurveAccess)
	}
	if err = json.Unmarshal([]byte(text), &a); err == nil && len(a.MDS) == 0 {
		err = errors.New("it names no MDS")
	}
	return a, err
}

// curveClients lets one gateway process map the volumes of any CurveBS users and clusters, as Curve's tool does. Each
// login gets a client and an exports table of its own, which only block devices use, and which stay until the gateway stops.
type curveClients struct {
	own    *gateway.Gateway
	store  *store.Store
	config *GatewayConfig
	// owner names this gateway in the lists of those clusters, and is the same after a restart.
	owner string
	log   *slog.Logger

	mu     sync.Mutex // guards others
	others map[curveLogin]curveClient
}

type curveClient struct {
	*gateway.Gateway
	cluster *curvebs.Cluster
}

// storeFor returns the device.Spec.Store of a request, and whether other machines may write the volume too.
func (c *curveClients) storeFor(ctx context.Context, req *controlpb.MapVolumeRequest) (text string, shared bool, err error) {
	if len(req.CurveMds) == 0 {
		return "", false, nil
	}
	a := curveAccess{curveLogin{User: req.CurveUser}, req.CurveMds, req.CurvePasswordFile}
	g, err := c.open(ctx, a)
	if err != nil {
		return "", false, err
	}
	a.Cluster = g.CurveBS().ClusterID
	if req.Shared && !req.ReadOnly {
		v, err := g.Volume(ctx, req.Volume)
		if err != nil {
			return "", false, err
		}
		a.Shared = v.Owner != c.ownerAs(g.CurveBS().User) // a volume that this gateway owns only gets one more device
	}
	data, err := json.Marshal(a)
	return string(data), a.Shared, err
}

// gatewayOf implements device.Options.Stores. It returns the gateway for the text that storeFor has made.
func (c *curveClients) gatewayOf(ctx context.Context, text string) (*gateway.Gateway, error) {
	a, err := decodeCurveAccess(text)
	if err != nil {
		return nil, fmt.Errorf("%w: the record of the device's cluster is damaged: %w: unmap it by force", backend.ErrInvalid, err)
	}
	return c.open(ctx, a)
}

// ownerAs returns the owner name for a CurveBS user. Root gets a name of its own: it can open the volumes of other
// users, and must find them busy if this gateway has them open as those users.
func (c *curveClients) ownerAs(user string) string {
	if own := c.own.CurveBS(); user == curvebs.Root && (own == nil || own.User != user) {
		return c.owner + " as root"
	}
	return c.owner
}

// isOf reports whether a refers to the cluster of g, as far as that is known without a call.
func (a curveAccess) isOf(g *gateway.Gateway) bool {
	about := g.CurveBS()
	if about == nil || a.Cluster != "" {
		return about != nil && about.ClusterID == a.Cluster
	}
	return slices.ContainsFunc(a.MDS, func(address string) bool { return slices.Contains(about.MDS, address) })
}

func (c *curveClients) findLocked(a curveAccess) *gateway.Gateway {
	if own := c.own.CurveBS(); a.isOf(c.own) && !a.Shared && (own.User == a.User || own.User == curvebs.Root) {
		return c.own
	}
	for login, other := range c.others {
		if login.User == a.User && login.Shared == a.Shared && a.isOf(other.Gateway) {
			return other.Gateway
		}
	}
	return nil
}

// open returns the gateway for a login, and creates it if needed. It connects without holding the lock, so that an
// unreachable cluster does not delay the others.
func (c *curveClients) open(ctx context.Context, a curveAccess) (*gateway.Gateway, error) {
	c.mu.Lock()
	g := c.findLocked(a)
	c.mu.Unlock()
	if g != nil {
		return g, nil
	}
	o, err := c.options(a)
	if err != nil {
		return nil, err
	}
	cluster, about, err := c.store.AlsoCurveBS(ctx, o)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	a.Cluster = about.ClusterID
	g = c.findLocked(a)
	if g != nil {
		return g, cluster.Close()
	} else if len(c.others) >= maxCurveClients {
		return nil, errors.Join(fmt.Errorf("%w: this gateway has had %d users of CurveBS: replace it with `serve --replace`, which drops the unused ones", backend.ErrBusy, maxCurveClients), cluster.Close())
	}
	g = gateway.New(cluster.Meta(), cluster.Chunks(), gateway.Options{
		ReadOnly: c.config.Store.ReadOnly, MaxRequests: c.config.MaxRequests, MaxBytes: c.config.MaxBytes, Deadline: c.config.IODeadline,
		TakeOver: c.config.TakeOver && !a.Shared && a.isOf(c.own), Owner: o.Owner, Logger: o.Log, CurveBS: &about, Troubles: cluster.Troubles,
	})
	c.others[a.curveLogin] = curveClient{g, cluster}
	return g, nil
}

// options returns the client options for a login. A login to the gateway's own cluster inherits the gateway's settings.
func (c *curveClients) options(a curveAccess) (o curvebs.Options, err error) {
	o.MDS = a.MDS
	if a.isOf(c.own) {
		o = *c.config.Store.CurveBS
	}
	o.User, o.Owner, o.Shared, o.SnapshotServers, o.Log = a.User, c.ownerAs(a.User), a.Shared, nil, c.log.With("curve_user", a.User)
	switch {
	case a.User != curvebs.Root:
		o.Password = ""
	case a.PasswordFile != "":
		o.Password, err = curvebs.ReadPassword(a.PasswordFile)
	case o.Password == "":
		err = fmt.Errorf("%w: the CurveBS user root has a password: name its file in CURVE_CURVE_PASSWORD_FILE", backend.ErrInvalid)
	}
	return o, err
}

func (c *curveClients) all() []curveClient {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Values(c.others))
}

// problems returns the problems of the other CurveBS clients, whose exports are not in the gateway's status.
func (c *curveClients) problems() (found []problem.Problem) {
	for _, other := range c.all() {
		found = append(found, api.HealthOf(api.StatusOf(control.StatusOf(other.Glance()), nil), true, defaultStallAfter).Problems...)
	}
	return found
}

// close fails the requests that still wait. It may be repeated.
func (c *curveClients) close(ctx context.Context) (err error) {
	for _, other := range c.all() {
		err = errors.Join(err, other.Close(ctx), other.cluster.Close())
	}
	return err
}
