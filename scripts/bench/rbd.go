package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
)

// rbdSystem is Ceph RBD in the sets of a volume's life.
type rbdSystem struct {
	*trial
	ceph *ceph
}

func startRBD(t *trial, firstHost string) system {
	cluster := newCeph(t.config)
	cluster.firstHost = firstHost
	cluster.spareBytes = 2 * cluster.size // for snapshots, clones and the database
	t.served = cluster.server
	t.ok(t.start())
	return rbdSystem{t, cluster}
}

func (r rbdSystem) create(volume string, mib int) {
	r.output("rbd", "create", volume, "--size", fmt.Sprint(mib))
}
func (r rbdSystem) cut(volume, snapshot string) {
	r.output("rbd", "snap", "create", volume+"@"+snapshot)
}
func (r rbdSystem) use(string) {}

func (r rbdSystem) clone(volume, snapshot, to string) {
	r.output("rbd", "clone", "--rbd-default-clone-format=2", volume+"@"+snapshot, to)
}

// overNBD starts qemu-nbd on librbd, which has the role of our gateway.
func (r rbdSystem) overNBD(volume string) (string, func()) {
	socket, servers := r.socket+".sock", r.others
	pid, end := r.daemon("qemu-nbd", "--pid-file", "-f", "raw", "--cache=none", "-t", "-e", "8", "-k", socket, "rbd:rbd/"+volume)
	r.others = append(slices.Clip(servers), process{"qemu-nbd", pid})
	return unixURI("", socket), func() { end(); r.others = servers }
}

// ask sends a command to the admin socket of an OSD, and returns nil if that does not run. The program ceph would take
// a core for a third of a second.
func (r rbdSystem) ask(osd int, command string) []byte {
	conn, err := net.Dial("unix", fmt.Sprintf("%s/ceph-osd.%d.asok", r.ceph.dir, osd))
	if err != nil {
		return nil
	}
	defer conn.Close()
	fmt.Fprintf(conn, `{"prefix": %q}`+"\x00", command)
	answer, err := io.ReadAll(conn)
	r.ok(err)
	return answer[min(4, len(answer)):] // It begins with its length.
}

func (r rbdSystem) forget() {
	for osd := range 3 {
		r.ask(osd, "cache drop")
	}
}

// groupsIn counts the replicas of placement groups whose state ends with a name.
func (r rbdSystem) groupsIn(state string) (n int) {
	for osd := range 3 {
		var history struct{ PGs []struct{ Currently string } }
		_ = json.Unmarshal(r.ask(osd, "dump_pgstate_history"), &history) // An OSD that is down or starts has none.
		for _, group := range history.PGs {
			if strings.HasSuffix(group.Currently, state) {
				n++
			}
		}
	}
	return n
}

func (r rbdSystem) loseDisk() {
	c := r.ceph
	last := c.daemons[3]
	_, _ = last.Process.Kill(), last.Wait()
	c.daemons, c.others = c.daemons[:3], c.others[:3]
	c.do("ceph", "osd", "down", "2")
	c.do("ceph", "osd", "lost", "2", "--yes-i-really-mean-it")
	c.do("rm", "-r", c.dir+"/osd2")
	c.formatOSD("2")
	r.ok(c.err)
}

func (r rbdSystem) addDisk() {
	r.ceph.spawn("ceph-osd", "2")
	r.ok(r.ceph.err)
	r.until("the start of the OSD", func() bool {
		var status struct{ State string }
		return json.Unmarshal(r.ask(2, "status"), &status) == nil && status.State == "active"
	})
}

func (r rbdSystem) rebuilt() bool {
	return r.groupsIn("/RepNotRecovering") == 2*placementGroups && r.groupsIn("/Clean") == placementGroups
}
