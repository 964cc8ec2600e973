//go:build !quick

package e2e

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/operate/events"
)

// fill writes the first MiB of a volume.
func (g *gateway) fill(volume string, mib int) {
	g.brieflyOpen(volume, func(v marked) {
		for i := range uint64(mib) {
			must(g.t, v.Write(g.t.Context(), bytes.Repeat([]byte("data"), 1<<18), i<<20, 0))
		}
	})
}

func TestPageSaysWhoseSpaceItMeasuredAndWhen(t *testing.T) {
	g := servePage(t)
	g.must("volume", "create", "v", "--size", "128M")
	g.fill("v", 100)
	b := openPage(g)
	b.visit("volume?volume=v", "of 128 MiB")
	b.shows("#used", "100 MiB")
	g.mustAll("volume rm v", "volume create v 5M")
	b.shows(".tiles", "of 5 MiB")
	b.lacks("#used", "100 MiB")
	b.shows("#used", "0 B")
	b.await(".tiles", "the age of the figure", regexp.MustCompile(`measured [2-9]\d* s ago`).MatchString)
	b.picture("03-used")
	b.visit("volumes", "was measured up to")
}

func TestPageListsTheClientsOfAVolumeAndOfItsSnapshots(t *testing.T) {
	c := clusterUp(t)
	g, other := c.serve("--http-listen", "127.0.0.1:0"), c.serve("--owner", "the other gateway")
	g.mustAll("volume create db 1G", "volume snapshot create db@monday", "volume create db2 1G")
	other.open("db@monday")
	other.open("db2")
	b := openPage(g)
	b.visit("volumes?search=db&sort=name", "db2")
	b.showsCell("db\t", "Clients", "1")
	must(t, g.open("db").Write(t.Context(), make([]byte, 4096), 0, 0))
	b.visit("volume?volume=db", "writing")
	b.showsCell("db@monday", "Gateway", "the other gateway")
	b.showsCell("db\t", "Clients", "2")
	b.lacks("#below", "db2")
	if said := b.run("volume clients db@monday"); !strings.Contains(said, "the other gateway") {
		t.Errorf("the command says:\n%s", said)
	}
	b.picture("05-clients")
}

func TestPageFollowsAVolumeThroughRenameAndRemoval(t *testing.T) {
	g := servePage(t)
	g.mustAll("volume create draft 11M", "volume snapshot create draft@monday", "volume rename draft final")
	who := mustJSON[[]events.Event](g, "events")[0].Who
	b := openPage(g)
	b.visit("volume?volume=final", "volume rename")
	b.showsCell("", "Event", "volume rename")
	b.shows("main", "draft@monday")
	b.picture("06-renamed")
	b.visit("volume?volume=draft", "It was renamed by "+who)

	g.must("volume", "rm", "final")
	b.visit("volume?volume=final", "It was removed by "+who)
	b.shows("main", "In the recycle bin")
	b.showsCell("final", "By", who)
	b.picture("06-removed")

	g.must("volume", "create", "final", "22M")
	b.shows("main", "size 22MiB")
	b.lacks("main", "draft")
	b.shows("main", "Earlier volumes of this name")
	b.picture("06-name-used-again")
	b.run("final-1")
	b.visit("volume?volume=final-1", "volume recover")
	b.shows("main", "draft@monday")
	b.lacks("main", "size 22MiB")

	g.must("volume", "rm", "final", "--purge")
	b.visit("volume?volume=final", "and cannot be recovered")
	g.mustAll("volume clone final-1 clone", "volume rm final-1 --purge")
	b.visit("recycled", "It is purged")
}

func TestPageShowsBackupsTheRecycleBinUnprotectedVolumesAndDirectories(t *testing.T) {
	dir := filepath.Join(socketDir(t), "it's;$HOME") // The page must quote it.
	must(t, os.Mkdir(dir, 0o700))
	g := serveAt(t, "unix:"+dir+"/control.sock", nil, "--data-dir", t.TempDir(), "--http-listen", "127.0.0.1:0")
	g.mustAll("volume create team/db 64M", "volume create team/ci/cache 32M", "volume create teammate 8M", "volume create --size 4M -- -dash", "volume create old 1M", "volume rm old")
	g.fill("team/db", 3)
	b := openPage(g)
	b.shows("#below", "neither a schedule nor a mirror: 4 of 4")

	b.visit("protection", "Unprotected volumes 1 to 4 of 4")
	b.run("-- -dash")
	g.must("backup", "target", "add", "nas", t.TempDir())
	b.run("team/db --every 24h --keep-daily 7 --to nas")
	b.shows("main", "Unprotected volumes 1 to 2 of 2")
	b.showsCell("team/db", "Makes", "backups to nas")
	b.showsCell("-dash", "Makes", "snapshots")
	b.picture("10-protection")

	b.visit("backups", "Backup targets")
	b.run("backup create teammate")
	b.showsCell("team/ci/cache", "Last backup", "none recorded")
	b.await("main", "two backups", func(text string) bool { return strings.Count(text, " UTC") == 2 })
	if said := b.run("backup list nas"); !strings.Contains(said, "team/db/") {
		t.Errorf("the command says:\n%s", said)
	}
	b.picture("10-backups")

	b.visit("directories", "team/ci/")
	for column, want := range map[string]string{"Volumes": "2", "Size": "96 MiB", "Unprotected": "1"} {
		b.showsCell("team/\t", column, want)
	}
	b.showsCell("all volumes", "Size", "108 MiB")
	b.await("[data-key=team] [data-title=Used]", "3 MiB", regexp.MustCompile(`^3(\.\d+)? MiB$`).MatchString)
	if said := b.run("volume list team"); !strings.Contains(said, "team/ci/cache") {
		t.Errorf("the command says:\n%s", said)
	}
	b.picture("10-directories")
	b.visit("volumes?directory=team", "1 to 2 of 2")

	b.visit("volume?volume=team/db", "nas: 1 backup as of")
	b.picture("10-backups-of-a-volume")
	b.run("backup restore")
	b.visit("recycled", "Removed volumes 1 to 1 of 1")
	b.picture("10-recycle-bin")
	b.run("volume recover")
	b.shows("main", "The recycle bin has no such volumes")
	if all := mustJSON[[]api.Volume](g, "volume", "list"); len(all) != 6 {
		t.Errorf("after a restore and a recovery, the volumes are %+v", all)
	}
}
