package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/internal/connect/endpoint"
)

// profiler writes CPU profiles of gateways to a directory. Without one, it does nothing.
type profiler struct {
	dir      string
	gateways []profiled
}

type profiled struct{ name, socket string }

// add must be called before the gateway starts.
func (p *profiler) add(name string, s *server) error {
	if p.dir == "" {
		return nil
	}
	address, err := freeAddress()
	_, port, _ := net.SplitHostPort(address)
	s.argv = append(s.argv, "--http-listen", address)
	p.gateways = append(p.gateways, profiled{name, filepath.Join(endpoint.RuntimeDirs()[0], "debug-"+port+".sock")})
	return errors.Join(err, os.MkdirAll(p.dir, 0o755))
}

// during profiles all gateways during a run. It overwrites the files of an earlier run with that name.
func (p *profiler) during(name string, runtime time.Duration, run func() error) error {
	var profiling errgroup.Group
	for _, g := range p.gateways {
		profiling.Go(func() error { return g.save(filepath.Join(p.dir, name+"-"+g.name+".pprof"), runtime) })
	}
	return errors.Join(run(), profiling.Wait())
}

func (g profiled) save(file string, runtime time.Duration) error {
	dial := func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", g.socket) }
	client := http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	answer, err := client.Get(fmt.Sprintf("http://gateway/debug/pprof/profile?seconds=%.0f", max(1, runtime.Seconds())))
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	data, err := io.ReadAll(answer.Body)
	if err != nil || answer.StatusCode != http.StatusOK {
		return errors.Join(fmt.Errorf("profile of the %s: %s", g.name, answer.Status), err)
	}
	return os.WriteFile(file, data, 0o644)
}
