package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/pki"
)

// tenantsCommand measures what other tenants cost a tenant's list, and what a flood of the API costs another's IO.
//
//	go run ./scripts/bench tenants -bin $PWD/bin/curve-nbd
func tenantsCommand(args []string) error {
	flags := flag.NewFlagSet("bench tenants", flag.ExitOnError)
	bin := flags.String("bin", "bin/curve-nbd", "the program")
	cluster := flags.Bool("cluster", true, "use a cluster, and not a data directory")
	rounds := flags.Int("rounds", 5, "pairs of runs of 3 s for each flood")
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

// floodLead is for how long a flood runs before fio starts, so that it has used up its burst.
const floodLead = 2 * time.Second

// compareFloods has 64 clients of t0 repeat a call without a pause, while fio uses a volume of t1.
func (s tenantSite) compareFloods(rounds int) {
	iops := func() float64 {
		n, err := mixedIOPS("nbd+unix:///t1/v0?socket=" + s.dir + "/nbd")
		s.check(err)
		return n
	}
	iops() // fills the volume
	_, err := mixedIOPS("nbd+unix:///t0/v0?socket=" + s.dir + "/nbd")
	s.check(err)
	config, err := pki.ForCalls(s.dir + "/t0")
	s.check(err)
	for _, flood := range []struct {
		name      string
		reconnect bool
		// calls has a name and a request in turn. N stands for the client's number.
		calls []string
	}{
		{"lists", false, []string{"ListVolumes", `{}`}},
		{"du", false, []string{"GetUsage", `{"name":"t0/v0"}`}},
		{"snapshots", false, []string{"CreateSnapshots", `{"names":["t0/v0@N"]}`, "RemoveSnapshot", `{"name":"t0/v0@N"}`}},
		{"new connections", true, []string{"ListVolumes", `{}`}},
	} {
		var ratios []float64
		for round := 0; round < rounds && s.check(nil); round++ {
			calm := iops()
			ctx, stop := context.WithCancel(s.ctx)
			var flooding sync.WaitGroup
			for client := range 64 {
				transport := &http.Transport{TLSClientConfig: config, DisableKeepAlives: flood.reconnect}
				flooding.Go(func() {
					defer transport.CloseIdleConnections()
					for i := 0; ctx.Err() == nil; i = (i + 2) % len(flood.calls) {
						s.post(ctx, transport, flood.calls[i], strings.ReplaceAll(flood.calls[i+1], "N", fmt.Sprint(client)))
					}
				})
			}
			time.Sleep(floodLead)
			ratios = append(ratios, iops()/calm)
			stop()
			flooding.Wait()
		}
		if len(ratios) > 0 {
			fmt.Printf("4 KiB IOPS with a flood of %s / without: median %.2f of %.2f\n", flood.name, middle(ratios), ratios)
		}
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
