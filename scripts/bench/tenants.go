package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	nbdclient "github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/pki"
)

// tenantsCommand measures what other tenants cost a tenant's list, and what a flood of the API costs another's IO.
//
//	go run ./scripts/bench tenants -bin $PWD/bin/curve-nbd
func tenantsCommand(args []string) error {
	flags := flag.NewFlagSet("bench tenants", flag.ExitOnError)
	bin := flags.String("bin", "bin/curve-nbd", "the program")
	cluster := flags.Bool("cluster", true, "use a cluster, and not a data directory")
	rounds := flags.Int("rounds", 20, "seconds with and without each flood")
	_ = flags.Parse(args) // it exits on an error
	alone, crowded := startTenants(*bin, *cluster, 1), startTenants(*bin, *cluster, 1000)
	defer crowded.stop()
	compareLists(alone, crowded)
	err := context.Cause(alone.ctx)
	alone.stop()
	if err != nil {
		return err
	}
	crowded.compareFloods(*rounds)
	return context.Cause(crowded.ctx)
}

// tenantSite has the tenants t0, t1 and so on, with ten volumes each, and the certificate of t0.
type tenantSite struct {
	*site
	api string
}

func startTenants(bin string, cluster bool, tenants int) tenantSite {
	address, err := freeAddress()
	s := tenantSite{startSite(context.Background(), bin, cluster, "--api-listen="+address), "https://" + address}
	if !s.check(err) {
		return s
	}
	var creating errgroup.Group
	creating.SetLimit(16)
	for i := range tenants {
		creating.Go(func() error {
			_, err := s.control.Tenants().SetTenant(s.ctx, &controlpb.SetTenantRequest{Name: fmt.Sprint("t", i), QuotaBytes: new(int64(1 << 40))})
			for v := 0; v < 10 && err == nil; v++ {
				_, err = s.control.CreateVolume(s.ctx, backend.VolumeSpec{Name: fmt.Sprintf("t%d/v%d", i, v), Size: 1 << 30})
			}
			return err
		})
	}
	s.check(creating.Wait())
	s.run("cert server t0 --role tenant")
	return s
}

// compareLists times the whole command, and the call alone on an open connection.
func compareLists(sites ...tenantSite) {
	var commands, calls [2][]time.Duration
	for i := 0; i < 42 && sites[0].check(context.Cause(sites[1].ctx)); i++ {
		s := sites[i%2]
		began := time.Now()
		s.run("volume list --control %s --tls-dir t0", s.api)
		commands[i%2] = append(commands[i%2], time.Since(began))
		gw := s.dial()
		_, _ = gw.Serving(s.ctx)
		began = time.Now()
		_, err := gw.Volumes(s.ctx, "")
		calls[i%2] = append(calls[i%2], time.Since(began))
		s.check(errors.Join(err, gw.Close()))
	}
	for name, took := range map[string][2][]time.Duration{"volume list": commands, "ListVolumes": calls} {
		if len(took[1]) > 0 {
			alone, crowded := middle(took[0]), middle(took[1])
			fmt.Printf("%s: %v alone, %v among 1,000 tenants: %.2f times as long\n", name, alone, crowded, float64(crowded)/float64(alone))
		}
	}
}

func middle[T cmp.Ordered](values []T) T { return slices.Sorted(slices.Values(values))[len(values)/2] }

func (s tenantSite) dial() *control.Client {
	config, err := pki.ForCalls(s.dir + "/t0")
	gw, dialErr := control.DialRemote(s.api, config)
	s.check(errors.Join(err, dialErr))
	return gw
}

// floodLead is for how long a flood runs before the IO is counted, so that it has used up what it saved in its pause.
const floodLead = 300 * time.Millisecond

// apiFlood is what some clients repeat without a pause.
type apiFlood struct {
	name      string
	clients   int
	reconnect bool
	// calls has a name and a request in turn. N stands for the client's number.
	calls []string
}

// compareFloods counts the IO of t1 in alternate seconds with and without a flood of t0. The speed of a machine drifts,
// so many short rounds agree better than a few long ones. The first row has no flood, and shows what noise is left.
func (s tenantSite) compareFloods(rounds int) {
	s.write("t0/v0", 0, 1<<14, 4096)
	s.write("t1/v0", 0, 1<<14, 4096)
	done := s.keepBusy("t1/v0", 1<<14)
	config, err := pki.ForCalls(s.dir + "/t0")
	s.check(err)
	iops := func() float64 {
		before, began := done.Load(), time.Now()
		time.Sleep(time.Second)
		return float64(done.Load()-before) / time.Since(began).Seconds()
	}
	for _, f := range []apiFlood{
		{"nothing", 0, false, nil},
		{"lists", 64, false, []string{"ListVolumes", `{}`}},
		{"du", 64, false, []string{"GetUsage", `{"name":"t0/v0"}`}},
		{"snapshots", 64, false, []string{"CreateSnapshots", `{"names":["t0/v0@N"]}`, "RemoveSnapshot", `{"name":"t0/v0@N"}`}},
		{"new connections", 64, true, []string{"ListVolumes", `{}`}},
		{"too many connections", 256, true, []string{"ListVolumes", `{}`}},
	} {
		transport := &http.Transport{TLSClientConfig: config, DisableKeepAlives: f.reconnect, MaxIdleConnsPerHost: f.clients}
		during := func(measure func()) { s.flood(f, transport, measure) }
		during(func() { time.Sleep(2 * time.Second) }) // uses up the burst
		var calm, flooded float64
		var ratios []float64
		for round := 0; round < rounds && s.check(nil); round++ {
			without, with := iops(), 0.0
			during(func() { with = iops() })
			calm, flooded, ratios = calm+without, flooded+with, append(ratios, with/without)
		}
		transport.CloseIdleConnections()
		if slices.Sort(ratios); len(ratios) > 0 {
			fmt.Printf("flood of %s: %.3f of %.0f IOPS; quartiles of the rounds %.2f, %.2f, %.2f\n",
				f.name, flooded/calm, calm/float64(rounds), ratios[len(ratios)/4], middle(ratios), ratios[len(ratios)*3/4])
		}
	}
}

// keepBusy reads and writes random blocks of 4 KiB at depth 32 until the site stops, and counts them.
func (s tenantSite) keepBusy(volume string, blocks uint64) *atomic.Int64 {
	done := new(atomic.Int64)
	conn, err := nbdclient.Open(s.ctx, nbdclient.Target{Network: "unix", Address: s.dir + "/nbd", Export: volume}, nbdclient.Options{})
	for i := 0; i < 32 && s.check(err); i++ {
		go func() {
			block := fmt.Appendf(nil, "%4096d", i)
			commands := []func(context.Context, []byte, uint64, nbdclient.CommandFlags) error{conn.Read, conn.Write}
			for s.check(commands[rand.N(2)](s.ctx, block, rand.N(blocks)*4096, 0)) {
				done.Add(1)
			}
		}()
	}
	return done
}

// flood floods the API while it calls measure.
func (s tenantSite) flood(f apiFlood, transport *http.Transport, measure func()) {
	running, stop := context.WithCancel(s.ctx)
	request := s.ctx // A cancelled request would close its connection.
	if f.reconnect {
		request = running
	}
	var clients sync.WaitGroup
	for client := range f.clients {
		clients.Go(func() {
			for i := 0; running.Err() == nil; i = (i + 2) % len(f.calls) {
				s.post(request, transport, f.calls[i], strings.ReplaceAll(f.calls[i+1], "N", fmt.Sprint(client)))
			}
		})
	}
	time.Sleep(floodLead)
	measure()
	stop()
	clients.Wait()
	if f.reconnect {
		transport.CloseIdleConnections() // Handshakes would go on without their requests.
	}
}

// post makes a call, and ignores its outcome. Unlike a command, it does not wait after a refusal.
func (s tenantSite) post(ctx context.Context, transport *http.Transport, name, body string) {
	r, _ := http.NewRequestWithContext(ctx, http.MethodPost, s.api+control.CallPath+name, strings.NewReader(body))
	r.Header.Set("Content-Type", "application/json")
	if answer, err := transport.RoundTrip(r); err == nil {
		_, _ = io.Copy(io.Discard, answer.Body)
		answer.Body.Close()
	}
}
