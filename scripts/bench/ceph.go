package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/opencurve/curve-nbd/pki"
)

// cephConf is a cluster on loopback. It encrypts if ours does, and otherwise checksums its messages. The OSDs have their settings for
// flash, whatever the disk says of itself. The client has no cache.
const cephConf = `[global]
fsid = {fsid}
mon host = {mon}
ms bind msgr1 = false
public addr = 127.0.0.1
cluster addr = 127.0.0.1
keyring = {dir}/keyring
auth allow insecure global id reclaim = false
ms cluster mode = {mode}
ms service mode = {mode}
ms client mode = {mode}
run dir = {dir}
log file = {dir}/$name.log
mon cluster log file = {dir}/cluster.log
mon data = {dir}/mon
osd data = {dir}/osd$id
osd crush chooseleaf type = 0
osd pool default size = 3
osd pool default pg autoscale mode = off
osd memory target = 2147483648
osd recovery sleep hdd = 0
osd recovery max active hdd = 10
osd op num shards = 8
osd op num threads per shard = 2
bluestore block size = {size}
bluestore debug enforce settings = ssd
rbd cache = false
[osd.0]
public addr = {first}
`

const (
	cephID      = "6f1f6a52-3c0e-4b57-9a55-0c1d2e3f4a5"
	cephMonitor = "[v2:127.0.0.1:25300]"

	placementGroups = 64
)

// ceph is a Ceph cluster of one monitor and three OSDs, with an image that fio uses through librbd.
type ceph struct {
	*server
	dir, mode string
	// firstHost is where clients reach the first OSD.
	firstHost string
	// spareBytes is the room of an OSD for more than the image bench.
	spareBytes int64
	daemons    []*exec.Cmd
	err        error // of the first step that failed
}

func cephServer(c config) *server { return newCeph(c).server }

func newCeph(c config) *ceph {
	mode := "secure"
	if c.tls == pki.ModeOff {
		mode = "crc"
	}
	dir := filepath.Join(c.dir, "ceph")
	s := &server{name: "Ceph RBD", socket: dir, size: int64(c.sizeMiB) << 20, env: []string{"CEPH_CONF=" + dir + "/ceph.conf"}}
	cluster := &ceph{server: s, dir: dir, mode: mode, firstHost: "127.0.0.1"}
	s.startCeph, s.down = cluster.up, cluster.kill
	return cluster
}

func (c *ceph) up() error {
	if _, err := exec.LookPath("ceph-osd"); err != nil {
		return fmt.Errorf("%w: run `scripts/deps.sh ceph`, or leave it out with -server curve-nbd", err)
	}
	if err := os.MkdirAll(c.dir, 0o700); err != nil {
		return err
	}
	block, keyring := c.diskBytes(), c.dir+"/keyring"
	conf := strings.NewReplacer("{fsid}", cephID+"f", "{mon}", cephMonitor, "{dir}", c.dir, "{size}", fmt.Sprint(block), "{mode}", c.mode, "{first}", c.firstHost)
	c.err = os.WriteFile(c.dir+"/ceph.conf", []byte(conf.Replace(cephConf)), 0o600)
	c.do("ceph-authtool", "--create-keyring", keyring, "--gen-key", "-n", "mon.", "--cap", "mon", "allow *")
	for _, name := range []string{"client.admin", "osd.0", "osd.1", "osd.2"} {
		c.do("ceph-authtool", keyring, "--gen-key", "-n", name, "--cap", "mon", "allow *", "--cap", "osd", "allow *", "--cap", "mgr", "allow *")
	}
	c.do("monmaptool", "--create", "--fsid", cephID+"f", "--addv", "a", cephMonitor, c.dir+"/monmap")
	c.do("ceph-mon", "--mkfs", "-i", "a", "--monmap", c.dir+"/monmap", "--keyring", keyring)
	c.spawn("ceph-mon", "a")
	for i := range 3 {
		id := strconv.Itoa(i)
		c.do("ceph", "osd", "new", cephID+id)
		c.formatOSD(id)
		c.spawn("ceph-osd", id)
	}
	// A pool would also serve with two.
	c.do("sh", "-c", "until ceph osd stat | grep -q '3 up'; do sleep 1; done")
	c.do("ceph", "osd", "pool", "create", "rbd", fmt.Sprint(placementGroups), fmt.Sprint(placementGroups), "replicated")
	c.do("rbd", "pool", "init", "rbd")
	c.do("rbd", "create", "bench", "--size", fmt.Sprint(c.size>>20))
	return c.err
}

func (c *ceph) diskBytes() int64 { return c.size*5/4 + 768<<20 + c.spareBytes }

func (c *ceph) formatOSD(id string) {
	c.do("mkdir", c.dir+"/osd"+id)
	// Written once, so that BlueStore does not pay for the allocations of the file system below it.
	c.do("dd", "if=/dev/zero", "of="+c.dir+"/osd"+id+"/block", "bs=4M", fmt.Sprint("count=", c.diskBytes()>>22+1), "oflag=direct")
	c.do("ceph-osd", "-i", id, "--mkfs", "--osd-uuid", cephID+id)
}

func (c *ceph) command(ctx context.Context, argv ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Env, cmd.SysProcAttr = append(os.Environ(), c.env...), &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

func (c *ceph) do(argv ...string) {
	if c.err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	if out, err := c.command(ctx, argv...).CombinedOutput(); err != nil {
		c.err = fmt.Errorf("%s: %w: %s", strings.Join(argv, " "), err, out)
	}
}

func (c *ceph) spawn(program, id string) {
	if c.err != nil {
		return
	}
	cmd := c.command(context.Background(), program, "-f", "-i", id)
	c.err = cmd.Start()
	if c.err == nil {
		c.daemons, c.others = append(c.daemons, cmd), append(c.others, process{program + " " + id, cmd.Process.Pid})
	}
}

func (c *ceph) kill() {
	for _, cmd := range c.daemons {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}
}
