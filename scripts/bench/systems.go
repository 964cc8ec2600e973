package main

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/opencurve/curve-nbd/operate/playground/playgroundtest"
	"github.com/opencurve/curve-nbd/operate/topology"
)

// ourSystem is a gateway on a data directory or on a cluster.
type ourSystem struct {
	*trial
	// lost is the chunkserver that was killed last. killLast kills the one that has replaced it.
	lost     string
	killLast func()
}

func startOurs(t *trial, store string) system {
	servers, err := serversOf(store, t.config)
	if !t.ok(err) {
		return nil
	}
	t.served = servers[0]
	t.served.old = t.label != ""
	if t.profiles {
		address, err := freeAddress()
		t.ok(err)
		t.argv = append(t.argv, "--http-listen", address)
	}
	if store == "machines" {
		t.startMachines()
	}
	t.ok(t.start())
	return &ourSystem{trial: t, killLast: func() { t.ok(t.cluster.Stop(t.ctx, syscall.SIGKILL, "cs3")) }}
}

func (o *ourSystem) create(volume string, mib int) { o.volume("create %s --size %dM", volume, mib) }
func (o *ourSystem) cut(volume, snapshot string)   { o.volume("snapshot create %s@%s", volume, snapshot) }
func (o *ourSystem) clone(volume, snapshot, to string) {
	o.volume("clone %s@%s %s", volume, snapshot, to)
}
func (o *ourSystem) use(string) {}
func (o *ourSystem) forget()    {}

func (o *ourSystem) overNBD(volume string) (string, func()) {
	return unixURI(volume, o.socket), func() {}
}

func unixURI(export, socket string) string { return "nbd+unix:///" + export + "?socket=" + socket }

func (o *ourSystem) status() topology.Status {
	status, err := playgroundtest.Status(o.ctx, o.cluster)
	o.ok(err)
	return status
}

func (o *ourSystem) loseDisk() {
	o.killLast()
	o.lost, o.others = o.others[2].name, o.others[:2]
	o.ok(os.RemoveAll(o.cluster.Path(o.lost)))
	o.until("the failover", func() bool {
		return !slices.ContainsFunc(o.status().Copysets, func(c topology.Copyset) bool { return c.Leader == "" || c.Leader == o.lost })
	})
}

func (o *ourSystem) addDisk() {
	name := fmt.Sprint("cs", len(o.status().Chunkservers)+1)
	clients, err1 := freeAddress()
	peers, err2 := freeAddress()
	o.ok(cmp.Or(err1, err2))
	pid, kill := o.background(syscall.SIGKILL, o.bin, "chunkserver", "--data-dir", o.cluster.Path(name), "--mds", o.mds, "--zone", "cs3",
		"--listen", clients, "--peer-listen", peers, "--log-level", "error")
	down := o.down
	o.others, o.killLast, o.down = append(o.others, process{name, pid}), kill, func() { kill(); down() }
	o.until("the start of "+name, func() bool {
		return slices.ContainsFunc(o.status().Chunkservers, func(c topology.Chunkserver) bool { return c.ID == name })
	})
	o.output(o.bin, "chunkserver", "retire", o.lost, "--yes", "--mds", o.mds)
}

func (o *ourSystem) rebuilt() bool {
	status := o.status()
	return status.Summary().Healthy == len(status.Copysets) &&
		!slices.ContainsFunc(status.Copysets, func(c topology.Copyset) bool { return slices.Contains(c.Peers, o.lost) })
}

// qcow2 is qemu-nbd, which serves one file at a time. A snapshot is a new overlay, as libvirt makes it.
type qcow2 struct{ *trial }

func startQcow2(t *trial) system {
	t.served = &server{name: "qcow2", socket: filepath.Join(t.dir, "qcow2.sock"), down: func() {}}
	q := qcow2{t}
	q.create("bench", t.sizeMiB)
	q.use("bench")
	return q
}

func (q qcow2) path(volume string) string { return filepath.Join(q.dir, volume+".qcow2") }
func (q qcow2) forget()                   {}

func (q qcow2) overNBD(volume string) (string, func()) { return unixURI(volume, q.socket), func() {} }

func (q qcow2) create(volume string, mib int) {
	q.output("qemu-img", "create", "-f", "qcow2", q.path(volume), fmt.Sprint(mib, "M"))
}

func (q qcow2) cut(volume, snapshot string) {
	q.down()
	q.ok(os.Rename(q.path(volume), q.path(volume+"@"+snapshot)))
	q.clone(volume, snapshot, volume)
}

func (q qcow2) clone(volume, snapshot, to string) {
	q.output("qemu-img", "create", "-f", "qcow2", "-F", "qcow2", "-b", q.path(volume+"@"+snapshot), q.path(to))
}

func (q qcow2) use(volume string) {
	q.down()
	pid, end := q.daemon("qemu-nbd", "--pid-file", "-f", "qcow2", "--cache=writeback", "-t", "-e", "8", "-x", volume, "-k", q.socket, q.path(volume))
	q.others, q.down = []process{{"qemu-nbd", pid}}, end
}
