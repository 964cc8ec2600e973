package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/internal/waits"
)

var pageClient = http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 10}}

// page is the address of a gateway's web page.
type page string

// viewsCommand measures how fast the views answer with 10,000 volumes, and what ten viewers cost a client.
//
//	go run ./scripts/bench views -bin bin/curve-nbd
func viewsCommand(args []string) error {
	flags := flag.NewFlagSet("bench views", flag.ExitOnError)
	bin := flags.String("bin", "bin/curve-nbd", "the program")
	address := flags.String("listen", "127.0.0.1:19480", "a free address for the page")
	rounds := flags.Int("rounds", 12, "pairs of runs of 3 s")
	_ = flags.Parse(args) // it exits on an error
	ctx, p := context.Background(), page(*address)
	dir, err := os.MkdirTemp("", "bench-views")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	server := exec.Command(*bin, "serve", "--config", os.DevNull, "--data-dir", dir+"/data", "--control", "unix:"+dir+"/control", "--nbd-listen", "unix:"+dir+"/nbd", "--http-listen", *address)
	if err := server.Start(); err != nil {
		return err
	}
	defer server.Wait()
	defer server.Process.Kill()
	time.Sleep(time.Second)
	gw, err := control.Dial(ctx, "unix:"+dir+"/control")
	for i := 0; i < 10_000 && err == nil; i++ {
		_, err = gw.CreateVolume(ctx, backend.VolumeSpec{Name: fmt.Sprint("v", i), Size: 1 << 30})
	}
	for _, view := range []string{"overview", "volumes?sort=-queue", "volumes?search=7341", "events?search=failover", "history", "df", "iostat", "volumes?unprotected", "directories", "events?volume=v7341"} {
		var took []time.Duration
		for i := 0; i < 20 && err == nil; i++ {
			began := time.Now()
			err = p.get(view)
			took = append(took, time.Since(began))
			time.Sleep(50 * time.Millisecond)
		}
		if err != nil {
			return err
		}
		fmt.Printf("%s: first %v, then at most %v\n", view, took[0], slices.Max(took[1:]))
	}
	return p.compare(ctx, dir+"/nbd", *rounds)
}

func (p page) compare(ctx context.Context, socket string, rounds int) (err error) {
	var ratios []float64
	for round := range rounds + 1 {
		var iops [2]float64
		for _, watched := range []int{round % 2, 1 - round%2} {
			if iops[watched], err = p.measure(ctx, socket, 10*watched); err != nil {
				return err
			}
		}
		ratios = append(ratios, iops[1]/iops[0])
	}
	ratios = slices.Sorted(slices.Values(ratios[1:])) // the first round fills the volume
	fmt.Printf("4 KiB IOPS with ten viewers / without: median %.3f of %.3f\n", (ratios[(rounds-1)/2]+ratios[rounds/2])/2, ratios)
	return nil
}

// measure runs fio while viewers ask what the page would: half of them for the overview, and half for the volumes.
func (p page) measure(ctx context.Context, socket string, viewers int) (iops float64, err error) {
	ctx, cancel := context.WithCancel(ctx)
	var watching errgroup.Group
	for i := range viewers {
		watching.Go(func() error {
			waits.Sleep(ctx, time.Duration(i)*100*time.Millisecond)
			for range waits.NowAndTicks(ctx, time.Second) {
				views := [][]string{{"volumes?sort=-queue"}, {"events?limit=5", "mirrors?limit=5", "volumes?unprotected&limit=1", "events?search=failover", fmt.Sprint("history?after=", time.Now().Unix()-3)}}
				for _, view := range append(views[i%2], "overview") {
					if err := p.get(view); err != nil {
						return err
					}
				}
			}
			return nil
		})
	}
	iops, err = mixedIOPS("nbd+unix:///v0?socket=" + socket)
	cancel()
	return iops, errors.Join(err, watching.Wait())
}

// mixedIOPS has fio read and write 4 KiB at depth 32, for 3 s.
func mixedIOPS(uri string) (float64, error) {
	out, err := exec.Command("fio", "--name=v", "--ioengine=nbd", "--uri="+uri, "--rw=randrw", "--size=64m", "--iodepth=32", "--time_based", "--runtime=3", "--minimal").Output()
	fields := strings.Split(string(out), ";")
	if err != nil || len(fields) < 49 {
		return 0, fmt.Errorf("fio: %v: %s", err, out)
	}
	reads, _ := strconv.ParseFloat(fields[7], 64)
	writes, _ := strconv.ParseFloat(fields[48], 64)
	return reads + writes, nil
}

func (p page) get(view string) error {
	answer, err := pageClient.Get("http://" + string(p) + "/api/v1/" + view)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", view, answer.Status)
	}
	_, err = io.Copy(io.Discard, answer.Body)
	return err
}
