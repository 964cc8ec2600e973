package main

import (
	"fmt"
	"os"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend/playground"
)

// The set "aged" compares a cluster that has had many crashes under load with one that has had none. It takes
// the rows of the set "sustained".

// crashRound is the load beside which each server is killed and restarted once.
const crashRound = 30 * time.Second

var agingWorkloads = []workload{
	{name: "small", rw: "randwrite", bs: "4k", depth: 32, numJobs: 1},
	{name: "large", rw: "write", bs: "1M", depth: 16, numJobs: 1},
}

func agedServers(c config, ours func(flags ...string) *server) ([]*server, error) {
	aged, cluster, err := startCluster(c, ours)
	if err != nil {
		return nil, err
	}
	c.label += " new"
	young, err := serversOf("cluster", c)
	if err != nil {
		aged.stop()
		return nil, err
	}
	aged.steady, young[0].steady = true, true
	aged.age = func() error { return aged.crashUnderLoad(c, cluster) }
	return []*server{aged, young[0]}, nil
}

// crashUnderLoad kills and restarts the servers of the cluster for c.age, while a client writes.
func (s *server) crashUnderLoad(c config, cluster *playground.Cluster) error {
	client := &server{socket: s.socket, export: s.export} // without processes, whose CPU time a run would ask for
	kills := 0
	for round, began := 0, time.Now(); time.Since(began) < c.age; round++ {
		var both errgroup.Group
		both.Go(func() error {
			_, err := client.run(agingWorkloads[round%len(agingWorkloads)], crashRound, c.sizeMiB)
			return err
		})
		both.Go(func() error { return s.restartOthers(cluster) })
		if err := both.Wait(); err != nil {
			return err
		}
		kills += len(s.others)
	}
	fmt.Fprintf(os.Stderr, "%s: %d kills under load\n", s.name, kills)
	return nil
}
