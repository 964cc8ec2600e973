package e2e

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// volumeJSON is what scripts rely on in `volume info -o json`.
type volumeJSON struct {
	Name           string `json:"name"`
	ID             uint64 `json:"id"`
	SizeBytes      int64  `json:"size_bytes"`
	BlockSize      int64  `json:"block_size"`
	AllocatedBytes int64  `json:"allocated_bytes"`
	Epoch          uint64 `json:"epoch"`
	State          string `json:"state"`
}

// open connects to an export over the gateway's first NBD listener.
func (g *gateway) open(volume string) *client.Conn {
	g.t.Helper()
	network, address, _ := strings.Cut(g.address("nbd"), ":")
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	conn, err := client.Open(ctx, client.Target{Network: network, Address: address, Export: volume}, client.Options{})
	must(g.t, err)
	g.t.Cleanup(func() { conn.Close() })
	return conn
}

var _ = tier.Add(TestLifeOfAVolume, tier.Quick)

func TestLifeOfAVolume(t *testing.T) {
	t.Parallel()
	dataDir := filepath.Join(t.TempDir(), "data")
	nbd := "unix:" + filepath.Join(socketDir(t), "nbd.sock")
	g := serve(t, nil, "--data-dir", dataDir, "--nbd-listen", nbd)

	// Flags after the argument, as users type them.
	created := mustJSON[volumeJSON](g, "volume", "create", "team/pg-data", "--size", "64M")
	if created.Name != "team/pg-data" || created.SizeBytes != 64<<20 || created.BlockSize != 512 || created.State != "active" || created.ID == 0 {
		t.Errorf("created %+v", created)
	}
	data := bytes.Repeat([]byte("curve"), 4096*2)[:4096*8]
	ctx := context.Background()
	conn := g.open("team/pg-data")
	must(t, conn.Write(ctx, data, 1<<20, 0))
	must(t, conn.Flush(ctx))
	if info := mustJSON[volumeJSON](g, "volume", "info", "team/pg-data"); info.AllocatedBytes < int64(len(data)) || info.Epoch == 0 {
		t.Errorf("after a write: %+v", info)
	}
	if du := mustJSON[volumeJSON](g, "volume", "du", "team/pg-data"); du.AllocatedBytes < int64(len(data)) || du.SizeBytes != 64<<20 {
		t.Errorf("du: %+v", du)
	}
	if o := g.cli("volume", "rm", "team/pg-data"); o.code != 4 {
		t.Errorf("rm of an open volume: exit code %d, want 4: %s", o.code, o.stderr)
	}
	if grown := mustJSON[volumeJSON](g, "volume", "resize", "team/pg-data", "128M"); grown.SizeBytes != 128<<20 {
		t.Errorf("resized: %+v", grown)
	}
	if err := conn.Write(ctx, data, 127<<20, 0); err != nil {
		t.Errorf("write into the new part of an open volume: %v", err)
	}
	must(t, conn.Disconnect(ctx))

	g.removeWhenClosed("team/pg-data")
	if list := mustJSON[[]volumeJSON](g, "volume", "list"); len(list) != 0 {
		t.Errorf("after rm the list holds %+v", list)
	}
	for _, args := range [][]string{{"volume", "recycled"}, {"volume", "list", "--recycled"}} {
		if bin := mustJSON[[]volumeJSON](g, args...); len(bin) != 1 || bin[0].ID != created.ID || bin[0].State != "recycled" {
			t.Errorf("%s: %+v", strings.Join(args, " "), bin)
		}
	}
	g.stop()

	// Nothing is lost by a restart, and the bin gives back what was in it.
	g = serve(t, nil, "--data-dir", dataDir, "--nbd-listen", nbd)
	back := mustJSON[volumeJSON](g, "volume", "recover", fmt.Sprint(created.ID), "pg")
	if back.ID != created.ID || back.Name != "pg" || back.SizeBytes != 128<<20 {
		t.Errorf("recovered: %+v", back)
	}
	got := make([]byte, len(data))
	conn = g.open("pg")
	for _, off := range []uint64{1 << 20, 127 << 20} {
		if err := conn.Read(ctx, got, off, 0); err != nil || !bytes.Equal(got, data) {
			t.Errorf("data at %d is not what was written (%v)", off, err)
		}
	}
	must(t, conn.Disconnect(ctx))
	g.removeWhenClosed("pg", "--purge")
	if bin := g.must("volume", "recycled", "-o", "json"); strings.TrimSpace(bin) != "[]" {
		t.Errorf("after --purge the recycle bin holds %s", bin)
	}
}

// removeWhenClosed removes a volume whose client has just disconnected: the
// gateway may still be closing its export.
func (g *gateway) removeWhenClosed(name string, flags ...string) {
	g.t.Helper()
	g.awaitNoExports()
	g.must(append([]string{"volume", "rm", name}, flags...)...)
}

// awaitNoExports waits until no export is open.
func (g *gateway) awaitNoExports() {
	g.t.Helper()
	g.eventually("an export stays open", func() bool {
		volumes := mustJSON[[]struct {
			Owner string `json:"owner"`
		}](g, "volume", "list")
		for _, v := range volumes {
			if v.Owner != "" {
				return false
			}
		}
		return true
	})
}

func TestResultsAloneGoToStdout(t *testing.T) {
	t.Parallel()
	g := serve(t, nil, "--memory", "--nbd-listen", "tcp:127.0.0.1:0")
	if out := g.must("volume", "list", "-o", "json"); out != "[]\n" {
		t.Errorf("empty list as JSON is %q", out)
	}
	if out := g.must("volume", "list", "-o", "yaml"); out != "[]\n" {
		t.Errorf("empty list as YAML is %q", out)
	}
	g.must("volume", "create", "pg", "--size", "1M")
	o := g.cli("volume", "rm", "pg")
	if o.code != 0 || o.stdout != "" || !strings.Contains(o.stderr, "recover") {
		t.Errorf("rm: code %d, stdout %q, stderr %q", o.code, o.stdout, o.stderr)
	}
	o = g.cli("volume", "info", "none")
	if o.code != 3 || o.stdout != "" || !strings.HasPrefix(o.stderr, `curve-nbd: volume info: volume "none": not found: `) {
		t.Errorf("info of nothing: code %d, stdout %q, stderr %q", o.code, o.stdout, o.stderr)
	}
}

// TestClientsThatKeepAVolumeAreCutOff is how an operator removes a volume that somebody
// has forgotten to let go.
func TestClientsThatKeepAVolumeAreCutOff(t *testing.T) {
	t.Parallel()
	g := serve(t, nil, "--memory", "--nbd-listen", "unix:"+filepath.Join(socketDir(t), "nbd.sock"))
	g.must("volume", "create", "kept", "--size", "8M")
	g.open("kept")
	me := fmt.Sprintf("pid:%d", os.Getpid())
	status := mustJSON[struct{ Exports []exportJSON }](g, "status")
	if len(status.Exports) != 1 || len(status.Exports[0].Clients) != 1 || status.Exports[0].Clients[0].Address != me {
		t.Errorf("status %+v, want a client at %s", status, me)
	}
	if o := g.cli("volume", "rm", "kept"); o.code != exitBusy || !strings.Contains(o.stderr, me) || !strings.Contains(o.stderr, "volume disconnect") {
		t.Errorf("rm of an open volume: exit code %d, %q, want %d, %s and the remedy", o.code, o.stderr, exitBusy, me)
	}
	if o := g.cli("volume", "disconnect", "kept", "--client", "10.0.0.9:1"); o.code != exitNotFound {
		t.Errorf("disconnect of nobody: exit code %d, %s", o.code, o.stderr)
	}
	g.must("volume", "disconnect", "kept", "--client", me)
	g.must("volume", "rm", "kept") // at once
}

var _ = tier.Add(TestAnErrorNamesItsSubjectOnce, tier.Quick)

func TestAnErrorNamesItsSubjectOnce(t *testing.T) {
	t.Parallel()
	g := serve(t, nil, "--memory", "--nbd-listen", "tcp:127.0.0.1:0")
	g.must("volume", "create", "taken", "--size", "1M")
	for _, command := range []string{
		"volume info absent", "volume rm absent", "volume list absent", "volume resize absent 1G", "volume rename absent other",
		"volume clone absent other", "volume flatten absent", "volume snapshot list absent", "volume snapshot create absent@s",
		"volume recover absent", "volume create taken --size 1M", "volume resize taken 4K",
		"vhost rm absent", "task wait absent",
	} {
		o := g.cli(strings.Fields(command)...)
		if n := strings.Count(o.stderr, "absent") + strings.Count(o.stderr, "taken"); o.code == 0 || n != 1 {
			t.Errorf("%s: exit code %d, and the name %d times: %s", command, o.code, n, o.stderr)
		}
	}
}
