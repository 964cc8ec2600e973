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
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/operate/endpoint"
)

// profiler writes CPU profiles of gateways to a directory. Without one, it does nothing.
type profiler struct {
	dir      string
	gateways []profiled
}

type profiled struct{ name, socket string }

// profiledAt returns the server that has this --http-listen.
func profiledAt(name, address string) profiled {
	_, port, _ := net.SplitHostPort(address)
	return profiled{name, filepath.Join(endpoint.RuntimeDirs()[0], "debug-"+port+".sock")}
}

func profiledProcess(p process) profiled {
	line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", p.pid)) // Saving reports a process that is gone.
	args := strings.Split(string(line), "\x00")
	return profiledAt(p.name, args[slices.Index(args, "--http-listen")+1])
}

// add must be called before the gateway starts.
func (p *profiler) add(name string, s *server) error {
	if p.dir == "" {
		return nil
	}
	address, err := freeAddress()

	s.argv = append(s.argv, "--http-listen", address)
	p.gateways = append(p.gateways, profiledAt(name, address))
	return errors.Join(err, os.MkdirAll(p.dir, 0o755))
}

// during profiles all gateways during a run. It overwrites the files of an earlier run with that name.
func (p *profiler) during(name string, runtime time.Duration, run func() error) error {
	var profiling errgroup.Group
	for _, g := range p.gateways {
		profiling.Go(func() error { return g.save("profile", filepath.Join(p.dir, name+"-"+g.name+".pprof"), runtime) })
	}
	return errors.Join(run(), profiling.Wait())
}

// save writes a CPU "profile" or an execution "trace" to a file.
func (g profiled) save(kind, file string, runtime time.Duration) error {
	dial := func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", g.socket) }
	client := http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	answer, err := client.Get(fmt.Sprintf("http://gateway/debug/pprof/%s?seconds=%.0f", kind, max(1, runtime.Seconds())))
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
