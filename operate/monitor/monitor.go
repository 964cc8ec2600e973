// Package monitor has the views of a gateway: what the web page, its API, top, iostat, df and events show.
//
// All viewers share caches that are renewed only while they are read, so the number of viewers does not change the
// load on the metadata. A view waits only briefly for metadata that do not answer, and then shows the last figures.
package monitor

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/events"
	"github.com/opencurve/curve-nbd/operate/health"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/operate/roster"
	"github.com/opencurve/curve-nbd/operate/store"
	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/pki"
)

// loadTimeout bounds the loading of one value.
const loadTimeout = time.Minute

// Options of New.
type Options struct {
	Gateway *gateway.Gateway
	Store   *store.Store
	Rates   *LoadReporter
	Events  *events.Writer
	// Control is the gateway's own control socket, which gives the answers that commands print.
	Control string
	Version string
	// Site is where the gateway runs, and Serving reports whether it takes new work.
	Site    site.Site
	Serving func() bool
	// Mirror, if set, describes the mirror with an id, or returns nil.
	Mirror func(id string) *api.Mirror
	// Tasks lists the recorded tasks. Only the views of tenants need it.
	Tasks func(context.Context) ([]task.Task, error)
}

// Monitor answers views. Its methods may be called concurrently.
type Monitor struct {
	Options
	life context.Context
	end  context.CancelFunc
	work waits.Group

	status *cache[api.Status]
	// glances has the status without the iSCSI sessions, which needs no call on the control socket.
	glances  *cache[api.Status]
	records  *cache[health.Records]
	cluster  *cache[topology.Status]
	gateways *cache[[]roster.Gateway]
	loads    *cache[loads]
	catalog  *cache[catalog]
	usage    *cache[histories]
	tasks    *cache[[]taskView]
	events   *cache[events.Log]
	attached *cache[Attachments]
	recycled *cache[[]backend.VolumeInfo]
	tenants  *cache[[]Tenant]

	schedules     *cache[schedulesByVolume]
	backupTargets *cache[[]api.BackupTarget]
	listings      listings

	sizes   sizes
	promise promise
}

// New starts a Monitor, which runs until Close.
func New(o Options) *Monitor {
	m := &Monitor{Options: o, sizes: sizes{wanted: make(chan *backend.VolumeInfo, queueOfShown), known: map[backend.VolumeID]size{}}}
	m.life, m.end = context.WithCancel(context.Background())
	m.status, m.glances = newCache(m, time.Second, m.loadStatus), newCache(m, time.Second, m.loadGlance)
	m.records = newCache(m, time.Second, fromMeta(m, health.NewRecordsReader(o.Store.Meta).Read))
	m.cluster, m.gateways = newCache(m, minRest, m.loadCluster), newCache(m, roster.Every, m.loadGateways)
	m.loads, m.tasks = newCache(m, minRest, m.loadLoads), newCache(m, 5*time.Second, m.taskLoader())
	m.catalog, m.usage = newCache(m, 30*time.Second, fromMeta(m, m.loadCatalog)), newCache(m, time.Minute, fromMeta(m, m.loadUsage))
	m.events = newCache(m, time.Second, fromMeta(m, events.NewReader(o.Store.Meta).Read))
	m.attached = newCache(m, 5*time.Second, func(ctx context.Context) (Attachments, error) { return m.attachments(ctx, "") })
	m.recycled = newCache(m, 30*time.Second, fromMeta(m, m.loadRecycled))
	m.tenants = newCache(m, 30*time.Second, fromMeta(m, m.loadTenants))
	m.schedules = newCache(m, 30*time.Second, fromMeta(m, m.loadSchedules))
	m.backupTargets = newCache(m, 5*time.Second, fromMeta(m, m.loadBackupTargets))
	m.listings.list = m.listBackups
	m.listings.caches, _ = lru.New[listingKey, *cache[[]api.Backup]](maxListings) // fails for a size of 0
	m.spawn(func(ctx context.Context) { o.Rates.Run(ctx, o.Gateway, m.reportedProblems) })
	m.spawn(m.journalProblems)
	m.spawn(func(ctx context.Context) { m.sizes.measure(ctx, m.usageOf) })
	m.spawn(m.recordUsage)
	if o.Store.Local != nil {
		m.spawn(m.watchDamage)
	}
	return m
}

// Close ends all work, and waits for it.
func (m *Monitor) Close() error {
	m.work.End(m.end)
	m.work.Wait()
	return nil
}

func (m *Monitor) spawn(work func(context.Context)) { m.work.Start(m.life, func() { work(m.life) }) }

func newCache[T any](m *Monitor, longest time.Duration, load func(context.Context) (T, error)) *cache[T] {
	return &cache[T]{spawn: m.spawn, longest: longest, load: func(ctx context.Context) (T, error) {
		ctx, cancel := context.WithTimeout(ctx, loadTimeout)
		defer cancel()
		return load(ctx)
	}}
}

// fromMeta has a load fail soon if no MDS answers.
func fromMeta[T any](m *Monitor, load func(context.Context) (T, error)) func(context.Context) (T, error) {
	return func(ctx context.Context) (value T, err error) {
		err = backend.WhileMetaAnswers(ctx, m.Gateway.CheckMeta, func(ctx context.Context) (err error) {
			value, err = load(ctx)
			return err
		})
		return value, err
	}
}

// View answers GET /api/v1/NAME?QUERY. With the parameter fresh, it uses no older figures.
func (m *Monitor) View(ctx context.Context, name string, values url.Values) (any, error) {
	q, err := parseQuery(values)
	if err != nil {
		return nil, err
	}
	by := backend.RemoteCallerOf(ctx)
	if by.Role != "" && by.Role != string(pki.Admin) { // They must not bypass the caches, and put load on the MDS.
		q.fresh = false
	}
	if q.measure && !q.fresh {
		return nil, fmt.Errorf("%w: only an admin's `tenant list --measure` starts a measurement; the gateways make one each hour", backend.ErrDenied)
	}
	if by.Tenant.Name != "" {
		return m.tenantView(ctx, by.Tenant, name, q)
	}
	switch name {
	case "overview":
		return m.overview(ctx), nil
	case "tenants":
		if q.measure {
			if err := m.measureTenants(ctx); err != nil {
				return nil, err
			}
		}
		return m.tenants.answer(ctx, q.fresh)
	case "status":
		return m.status.answer(ctx, q.fresh)
	case "health":
		return m.health(ctx, q)
	case "cluster":
		return m.clusterStatus(ctx, q)
	case "gateways":
		return m.gatewayList(ctx, q)
	case "tasks":
		return m.tasks.answer(ctx, q.fresh)
	case "iostat":
		l, err := m.loads.answer(ctx, q.fresh)
		return l.IOStat, err
	case "history":
		return m.history(ctx, q), nil
	case "df":
		return m.df(ctx, q.fresh)
	case "promised":
		return m.promised(ctx, q.pool)
	case "volumes":
		return m.volumes(ctx, q)
	case "attachments":
		return m.attachments(ctx, q.volume)
	case "clients":
		return m.clients(ctx, q)
	case "directories":
		return m.directories(ctx, q)
	case "recycled":
		return m.recycledVolumes(ctx, q)
	case "mirrors":
		return m.mirrors(ctx, q)
	case "schedules":
		return m.scheduleList(ctx, q)
	case "backup-targets":
		return m.backupTargets.answer(ctx, q.fresh)
	case "backups":
		return m.backups(ctx, q)
	case "snapshots":
		c, err := m.catalog.answer(ctx, q.fresh)
		return api.VolumesOf(c.snapshots[q.volume]), err
	case "events":
		log, err := m.events.answer(ctx, q.fresh)
		return log.Find(q.eventFilter()), err
	}
	return nil, fmt.Errorf("%w: no view %.40q: use overview, status, health, cluster, gateways, tasks, iostat, history, df, volumes, attachments, "+
		"clients, directories, tenants, recycled, mirrors, schedules, backup-targets, backups, snapshots or events", backend.ErrNotFound, name)
}

// query has the parameters of all views.
type query struct {
	search, volume, sort string
	pool                 string
	// directory is "" or ends in a slash.
	directory                    string
	after, before, offset, limit int
	fresh, cluster, unprotected  bool
	measure                      bool
	stallAfter                   time.Duration
}

func (q query) eventFilter() events.Filter {
	return events.Filter{After: uint64(q.after), Before: uint64(q.before), Text: q.search, Volume: q.volume, Limit: q.limit}
}

const (
	defaultLimit = 50
	maxParameter = 4096
)

func parseQuery(values url.Values) (q query, err error) {
	q = query{search: strings.TrimSpace(values.Get("search")), volume: values.Get("volume"), sort: values.Get("sort"), fresh: values.Has("fresh"), limit: defaultLimit}
	q.pool, q.unprotected = backend.PoolKey(values.Get("pool")), values.Has("unprotected")
	if directory := strings.Trim(values.Get("directory"), "/"); directory != "" {
		q.directory = directory + "/"
	}
	q.cluster, q.measure, q.stallAfter = values.Has("cluster"), values.Has("measure"), health.StallAfter
	if values.Has("stall_after") {
		if q.stallAfter, err = time.ParseDuration(values.Get("stall_after")); err != nil {
			return q, fmt.Errorf("%w: stall_after %.40q: give a duration such as 30s", backend.ErrInvalid, values.Get("stall_after"))
		}
	}
	if max(len(q.search), len(q.volume)) > maxParameter {
		return q, fmt.Errorf("%w: give at most %d bytes for search and volume", backend.ErrInvalid, maxParameter)
	}
	for name, into := range map[string]*int{"after": &q.after, "before": &q.before, "offset": &q.offset, "limit": &q.limit} {
		if text := values.Get(name); text != "" {
			if *into, err = strconv.Atoi(text); err != nil || *into < 0 {
				return q, fmt.Errorf("%w: %s %.40q: give a whole number, 0 or more", backend.ErrInvalid, name, text)
			}
		}
	}
	return q, nil
}

func (m *Monitor) own() admin.Gateway { return admin.Gateway{Address: m.Control, Timeout: loadTimeout} }

func (m *Monitor) loadStatus(ctx context.Context) (api.Status, error) {
	return admin.Call(ctx, m.own(), func(ctx context.Context, gw *control.Client) (api.Status, error) {
		status, targets, err := admin.Status(ctx, gw)
		if err != nil {
			return api.Status{}, err
		}
		return api.StatusOf(status, targets.GetTargets()), nil
	})
}

func (m *Monitor) loadGlance(context.Context) (api.Status, error) {
	return statusOf(m.Gateway.Status()), nil
}

var errNoCluster = fmt.Errorf("%w: the volumes of this gateway are not on a curve-nbd cluster", backend.ErrNotSupported)

func (m *Monitor) loadCluster(ctx context.Context) (topology.Status, error) {
	meta := m.Store.Cluster
	if meta == nil {
		return topology.Status{}, errNoCluster
	}
	status := topology.Look(ctx, meta, m.Store.Links.Dial(pki.Chunkserver), topology.At(meta.Addresses()), nil)
	return status, status.Err
}

// unknown is the state of a server about which no MDS can be asked.
const unknown = "unknown"

// clusterStatus returns the status of the cluster. If that cannot be renewed, it shows the servers' states as unknown,
// so that an old status is not mistaken for the present one.
func (m *Monitor) clusterStatus(ctx context.Context, q query) (topology.Status, error) {
	status, err := m.cluster.answer(ctx, q.fresh)
	if last := m.cluster.peek(); last.err != nil {
		p := topology.NoMDS(last.err).From(last.at)
		p.Means = "the states of the servers are unknown, and their figures are shown as they were then"
		status = health.Evidence{Cluster: status, Records: m.records.peek().value}.Status(time.Now())
		for i := range status.MDS {
			status.MDS[i].State, status.MDS[i].Leader = unknown, false
		}
		for i := range status.Chunkservers {
			status.Chunkservers[i].State = unknown
		}
		status.SetProblems([]problem.Problem{p})
		return status, err
	}
	e := health.Evidence{Cluster: status, Gateways: m.gateways.latest(ctx, q.fresh).value, Records: m.records.latest(ctx, q.fresh).value}
	return e.Status(time.Now()), err
}

// gatewayList returns the gateways. If the list cannot be renewed, other gateways that were online are shown as
// unknown.
func (m *Monitor) gatewayList(ctx context.Context, q query) ([]roster.Gateway, error) {
	list, err := m.gateways.answer(ctx, q.fresh)
	if m.gateways.peek().err == nil {
		return list, err
	}
	list = slices.Clone(list)
	for i, g := range list {
		if g.State == roster.Online && g.Owner != m.Rates.Owner {
			list[i].State = unknown
		}
	}
	return list, err
}

func (m *Monitor) loadGateways(ctx context.Context) ([]roster.Gateway, error) {
	if m.Store.Cluster == nil {
		return nil, errNoCluster
	}
	addresses := m.Store.Cluster.Addresses()
	if last := m.cluster.peek(); last.err == nil && time.Since(last.at) < recentFor && len(health.Answering(last.value)) > 0 {
		addresses = health.Answering(last.value) // a machine that is down would hold up every view
	}
	return roster.List(ctx, m.Store.Links, addresses)
}

func timeText(t time.Time) string { return t.UTC().Format(time.RFC3339) }
