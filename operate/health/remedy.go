package health

import (
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/pki"
)

// The code that finds a problem does not know how its subject was installed, so it gives advice that holds everywhere.
// This file replaces that by the commands of the installation, ready to be typed.

// withRemedy returns a problem of an MDS or a chunkserver with the server's site, and with what helps there.
func (e Evidence) withRemedy(p problem.Problem) problem.Problem {
	if p.Kind == problem.NoMDS {
		p.Do += e.mdsStarts()
	}
	if p.Subject.Type != problem.MDS && p.Subject.Type != problem.Chunkserver {
		return p
	}
	id, at := p.Subject.Name, e.siteOf(p.Subject.Name)
	if at.Machine == "" {
		return p
	}
	p.Subject = at.Locate(p.Subject)
	if p.Since == "" && (slices.Contains(silences, p.Kind) || p.Kind == problem.Retiring) { // an MDS that has led before saw it begin
		p.Since = e.Records.Servers[id].SilentSince
	}
	at.Machine, at.Disk = harmless(at.Machine), harmless(at.Disk)
	is := func(state backend.ServerState) bool {
		return slices.ContainsFunc(e.Cluster.Chunkservers, func(c topology.Chunkserver) bool { return c.ID == id && c.State == string(state) })
	}
	restored := slices.ContainsFunc(e.Cluster.Problems, func(p problem.Problem) bool { return p.Kind == problem.MetadataRestored })
	switch badDisk := p.Kind == problem.DiskFailing || p.Kind == problem.DiskHung || p.Kind == problem.DiskSlow; {
	case p.Kind == problem.MDSDown && !restored: // after a restore, keep the original advice, which protects the newer metadata
		p.Do = mdsRemedy(at, id)
	case p.Kind == problem.ChunkserverDown && p.Facts.Copysets == 0 && is(backend.ServerOffline) && e.Cluster.Err == nil:
		p.Do = "if its disk was replaced, run " + admin(at, "chunkserver forget "+id) + "; otherwise, " + chunkserverRemedy(at, id)
	case p.Kind == problem.ChunkserverDown:
		p.Do = chunkserverRemedy(at, id)
	case badDisk && p.Subject.Type == problem.Chunkserver && !is(backend.ServerRetiring):
		p.Do = diskRemedy(at, id)
	case p.Kind == problem.MDSNoVote && at.Setup == site.Package:
		p.Do = "have another machine join: " + join(nil)
	}
	return p
}

// siteOf returns the site of a server. The Evidence of a gateway alone has no list of servers to check the address with.
func (e Evidence) siteOf(id string) site.Site {
	if i := slices.IndexFunc(e.Cluster.Chunkservers, func(c topology.Chunkserver) bool { return c.ID == id }); i >= 0 {
		return e.Records.server(id, e.Cluster.Chunkservers[i].Address).Site
	}
	if i := slices.IndexFunc(e.Cluster.MDS, func(m topology.MDS) bool { return m.ID == id }); i >= 0 {
		return e.Records.server(id, e.Cluster.MDS[i].Address).Site
	}
	return e.Records.Servers[id].Site
}

func chunkserverRemedy(at site.Site, id string) string {
	retire := admin(at, "chunkserver retire "+id)
	switch at.Setup {
	case site.Package:
		return fmt.Sprintf("on %s, run %s, which starts it again; if the disk is dead, first mount a new one on %s",
			at.Machine, addDisk(at), at.Disk)
	case site.Chart:
		return fmt.Sprintf("%s says why; if the disk is dead, mount a new one on %s of node %s, then run %s and %s",
			podCommand(at, "describe", "chunkserver"), at.Disk, at.Machine, podCommand(at, "delete", "chunkserver"), retire)
	case site.Playground:
		return playgroundStart(at, id)
	}
	return fmt.Sprintf("start it again on %s, with --data-dir %s; if the disk is dead, start another chunkserver on a new disk, and run %s", at.Machine, quote(at.Dir), retire)
}

// diskRemedy is for a chunkserver that runs on a disk that fails, hangs or is slow.
func diskRemedy(at site.Site, id string) string {
	look := fmt.Sprintf("see the kernel's log on %s; if the disk is bad, ", at.Machine)
	if at.Setup == site.Package {
		return look + fmt.Sprintf("run `sudo systemctl stop %s` there, mount a new one on %s, and run %s", quote(at.Unit), at.Disk, addDisk(at))
	}
	return look + "run " + admin(at, "chunkserver retire "+id) + ", which moves its replicas to other disks"
}

func mdsRemedy(at site.Site, id string) string {
	lost := "; if it is lost for good, run " + admin(at, "mds remove "+id) + ", and have another one join"
	if at.Setup == site.Playground {
		return playgroundStart(at, id) + lost
	}
	return start(at, "mds", at.Machine) + lost
}

// mdsStarts returns text to append to a remedy. It says how to start each MDS that the records had when they were last
// read.
func (e Evidence) mdsStarts() (text string) {
	for _, id := range slices.Sorted(maps.Keys(e.Records.Servers)) {
		switch s := e.Records.Servers[id]; {
		case s.Role != string(pki.MDS) || s.Site.Machine == "":
		case s.Site.Setup == site.Playground:
			text += "; if " + id + " does not run, " + playgroundStart(s.Site, id)
		default:
			text += "; if " + id + " does not run, " + start(s.Site, "mds", s.Site.Machine)
		}
	}
	return text
}

func gatewayRemedy(at site.Site, machine string) string {
	return start(at, "gateway", harmless(machine)) + "; if it is gone for good, run " + admin(at, "gateway forget "+quote(machine))
}

func machineRemedy(at site.Site, disks []string) string {
	replace := "start servers on another machine"
	switch at.Setup {
	case site.Package:
		replace = "have a new machine join: " + join(disks)
	case site.Chart:
		replace = "put another node in its place in cluster.nodes, with this one in cluster.retired"
	}
	return fmt.Sprintf("start the machine, or mend its network; if it is up, start its servers; if it is lost for good, run %s, and %s", admin(at, "cluster remove-machine "+quote(at.Machine)), replace)
}

// join says how a machine with disks on these mount points joins a cluster of the package.
func join(disks []string) string {
	words := "sudo curve-nbd cluster join"
	for _, disk := range disks {
		words += " --disk " + quote(disk)
	}
	return "`sudo curve-nbd cluster token` on the machine of an MDS prints a token, which the new machine gives to `" + words + "`"
}

// start says how a server of a role is started again.
func start(at site.Site, role, machine string) string {
	switch {
	case at.Setup == site.Package:
		return fmt.Sprintf("on %s, run `sudo systemctl restart %s`", machine, quote(at.Unit))
	case at.Setup == site.Chart:
		return podCommand(at, "describe", role) + " says why"
	case at.Dir != "":
		return fmt.Sprintf("start it again on %s, with --data-dir %s", machine, quote(at.Dir))
	}
	return "start it again on " + machine
}

// admin returns one of our commands as an operator of the installation runs it. The words must be quoted already.
func admin(at site.Site, words string) string {
	switch at.Setup {
	case site.Package:
		return "`sudo curve-nbd " + words + "`"
	case site.Chart:
		return fmt.Sprintf("`kubectl -n %s exec -it ds/curve-nbd-mds -c mds -- curve-nbd %s`", quote(at.Namespace), words)
	case site.Playground:
		return "`curve-nbd " + words + " --dir " + quote(filepath.Dir(at.Dir)) + "`"
	}
	return "`curve-nbd " + words + "`"
}

func addDisk(at site.Site) string { return admin(at, "cluster add-disk "+quote(at.Disk)) }

func playgroundStart(at site.Site, id string) string { return "run " + admin(at, "cluster start "+id) }

func podCommand(at site.Site, verb, role string) string {
	return fmt.Sprintf("`kubectl -n %s %s pod -l app.kubernetes.io/component=%s --field-selector %s`", quote(at.Namespace), verb, role, quote("spec.nodeName="+at.Machine))
}

var (
	plainWord = regexp.MustCompile(`^[A-Za-z0-9_@%+=:,./][A-Za-z0-9_@%+=:,./-]*$`)
	unsafe    = regexp.MustCompile("[`\\pC]")
)

// harmless returns a name for the text of a remedy. Backticks, which begin and end a command there, and control
// characters become "?".
func harmless(name string) string { return unsafe.ReplaceAllString(name, "?") }

// quote makes a name one word of a shell command. Servers choose their names, so a name must never run as a command.
func quote(word string) string {
	if plainWord.MatchString(word) {
		return word
	}
	return "'" + strings.ReplaceAll(harmless(word), "'", `'\''`) + "'"
}
