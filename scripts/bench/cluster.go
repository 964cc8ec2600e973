package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/opencurve/curve-nbd/operate/playground"
)

// The set "cluster" compares a volume of three synced replicas, all on this
// machine, through NBD, with Ceph RBD, and with fio itself writing one copy to a file and syncing
// after each write: what the disk gives when nothing is between.

// clusterServers starts a cluster and returns it as a server, then its peers.
func clusterServers(c config, ours func(flags ...string) *server) ([]*server, error) {
	s, _, err := startCluster(c, ours)
	if err != nil {
		return nil, err
	}
	file := &server{name: "fio, one file, fdatasync", file: filepath.Join(c.dir, "one-copy.img"), size: int64(c.sizeMiB) << 20}
	file.files = []string{file.file}
	return []*server{s, cephServer(c), file}, nil
}

// startCluster starts a cluster, and returns the gateway to it as a server that is still to be started.
func startCluster(c config, ours func(flags ...string) *server) (*server, *playground.Cluster, error) {
	cluster := &playground.Cluster{Dir: filepath.Join(c.dir, "cluster"+strings.TrimSpace(c.label)), Program: c.bin}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	began := time.Now()
	status, err := cluster.Up(ctx, playground.Options{Copysets: c.copysets, TLS: c.tls, TLSDir: c.tlsDir(), Metrics: c.profiles})
	if err != nil {
		return nil, nil, err
	}
	fmt.Fprintf(os.Stderr, "cluster%s: up in %v\n", c.label, time.Since(began).Round(time.Millisecond))
	s := ours("--mds", status.MDS[0].Address)
	s.mds, s.cluster = status.MDS[0].Address, cluster
	s.env = append(s.env, "CURVE_TLS="+string(c.tls))
	for _, cs := range status.Chunkservers {
		s.others = append(s.others, process{cs.ID, cs.PID})
	}
	// The fewer servers lead, the larger are the batches. Clusters that are compared must not differ in that.
	for i, copyset := range status.Copysets {
		s.evenLeaders = append(s.evenLeaders, []string{c.bin, "leader", "transfer", "--mds", status.MDS[0].Address,
			"--copyset", fmt.Sprint(copyset.ID), "--to", s.others[i%len(s.others)].name})
	}
	s.setup = append(s.setup, s.evenLeaders...)
	s.down = func() {
		if err := cluster.Down(context.Background(), syscall.SIGKILL); err != nil {
			fmt.Fprintln(os.Stderr, "cluster:", err)
		}
	}
	return s, cluster, nil
}

// keepLogs copies the logs of a cluster, whose directory is removed at the end of the run. It returns a remark for an error
// that says where they are, and "" for a server without a cluster.
func (s *server) keepLogs() string {
	if s.cluster == nil {
		return ""
	}
	dir, err := os.MkdirTemp("", "bench-logs-")
	if err == nil {
		err = os.CopyFS(dir, os.DirFS(s.cluster.Path("logs")))
	}
	if err != nil {
		return fmt.Sprintf("; the cluster's logs cannot be kept: %v", err)
	}
	return "; the cluster's logs are in " + dir
}

// fileArgs turn a workload into fio's own IO on a file: as many jobs as the queue
// is deep, each of which syncs what it wrote before it goes on.
func (s *server) fileArgs(w workload) []string {
	args := []string{"--name=bench", "--ioengine=psync", "--filename=" + s.file, "--rw=" + w.rw, "--bs=" + w.bs,
		"--iodepth=1", "--numjobs=" + strconv.Itoa(w.depth*w.numJobs)}
	if strings.Contains(w.rw, "write") {
		args = append(args, "--fdatasync=1")
	}
	return args
}
