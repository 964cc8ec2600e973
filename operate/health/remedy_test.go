package health

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/operate/host/site"
)

// commandsOf returns what stands between backticks in the remedies of all problems.
func commandsOf(all []problem.Problem) (commands []string) {
	for _, p := range all {
		for i, part := range strings.Split(p.Do, "`") {
			if i%2 == 1 {
				commands = append(commands, part)
			}
		}
	}
	return commands
}

// withFault loses some servers, or with "disk" has the disk of cs2 fail.
func (e *Evidence) withFault(fault string) []problem.Problem {
	if fault != "disk" {
		return e.lose(strings.Fields(fault)...).Problems(now)
	}
	e.Cluster.Problems = []problem.Problem{problem.New(problem.DiskFailing, problem.Chunkserver.Named("cs2"), "fails")}
	return e.Problems(now)
}

func TestRemediesAreTheCommandsOfTheInstallation(t *testing.T) {
	const inPod = "kubectl -n ns exec -it ds/curve-nbd-mds -c mds -- curve-nbd "
	pod := func(verb, role string) string {
		return "kubectl -n ns " + verb + " pod -l app.kubernetes.io/component=" + role + " --field-selector spec.nodeName=n2; "
	}
	for setup, remedies := range map[site.Setup]map[string]string{
		site.Package: {
			"cs2":          "sudo curve-nbd cluster add-disk /d1",
			"disk":         "sudo systemctl stop unit.service; sudo curve-nbd cluster add-disk /d1",
			"mds2":         "sudo systemctl restart unit.service; sudo curve-nbd mds remove mds2",
			"gw2":          "sudo systemctl restart unit.service; sudo curve-nbd gateway forget n2",
			"cs2 mds2 gw2": "sudo curve-nbd cluster remove-machine n2; sudo curve-nbd cluster token; sudo curve-nbd cluster join --disk /d1",
		},
		site.Chart: {
			"cs2":          pod("describe", "chunkserver") + pod("delete", "chunkserver") + inPod + "chunkserver retire cs2",
			"disk":         inPod + "chunkserver retire cs2",
			"mds2":         pod("describe", "mds") + inPod + "mds remove mds2",
			"gw2":          pod("describe", "gateway") + inPod + "gateway forget n2",
			"cs2 mds2 gw2": inPod + "cluster remove-machine n2",
		},
		site.Playground: {
			"cs2":  "curve-nbd cluster start cs2 --dir /d1",
			"disk": "curve-nbd chunkserver retire cs2 --dir /d1",
			"mds2": "curve-nbd cluster start mds2 --dir /d1; curve-nbd mds remove mds2 --dir /d1",
		},
		site.ByHand: {
			"cs2": "curve-nbd chunkserver retire cs2", "disk": "curve-nbd chunkserver retire cs2", "mds2": "curve-nbd mds remove mds2",
			"gw2": "curve-nbd gateway forget n2", "cs2 mds2 gw2": "curve-nbd cluster remove-machine n2",
		},
	} {
		for fault, want := range remedies {
			if got := strings.Join(commandsOf(threeMachines(setup).withFault(fault)), "; "); got != want {
				t.Errorf("%s, %s:\n got %s\nwant %s", setup, fault, got, want)
			}
		}
	}
}

func TestAChunkserverWhoseReplicasAreRebuiltCanBeForgotten(t *testing.T) {
	e := threeMachines(site.ByHand).lose("cs2")
	e.Cluster.Problems[0].Facts.Copysets = 0
	if got := commandsOf(e.Problems(now)); len(got) == 0 || got[0] != "curve-nbd chunkserver forget cs2" {
		t.Errorf("commands %q", got)
	}
}

func TestAfterARestoreNobodyIsToldToRemoveTheMDSThatIsDown(t *testing.T) {
	e := threeMachines(site.Package)
	e.Cluster.Problems = []problem.Problem{problem.New(problem.MetadataRestored, problem.MDS.Named("mds1"), "restored")}
	if got := commandsOf(e.withFault("mds2")); got != nil {
		t.Errorf("commands %q", got)
	}
}

func TestNameStaysOneWordForAShell(t *testing.T) {
	script, want := `printf '%s\n'`, ""
	for name, word := range map[string]string{
		"n1": "n1", "": "", "my disk": "my disk", "it's": "it's", `a"b\`: `a"b\`, "$(echo a)": "$(echo a)", "a;echo b": "a;echo b", "$HOME": "$HOME",
		"*": "*", "~": "~", "#a": "#a", "{a,b}": "{a,b}", "`echo a`": "?echo a?", "a\n": "a?", "\x1b[2J": "?[2J",
	} {
		script, want = script+" "+quote(name), want+word+"\n"
	}
	if got, err := exec.CommandContext(t.Context(), "sh", "-c", script).Output(); err != nil || string(got) != want {
		t.Errorf("%s printed %q, %v", script, got, err)
	}
}

func TestNameOfAServerAddsNoCommandToARemedy(t *testing.T) {
	const name = "a`echo b`c"
	for _, setup := range []site.Setup{site.Package, site.Chart, site.Playground, site.ByHand} {
		for _, fault := range []string{"cs2", "disk", "mds2", "gw2", "cs2 mds2 gw2"} {
			e := threeMachines(setup)
			e.Gateways[1].Site = site.Site{Machine: name, Setup: setup, Unit: name, Namespace: name, Dir: name + "/data", Disk: name}
			e.edit(func(s *Server) { s.Site = e.Gateways[1].Site }, "mds2", "cs2")
			e.Reports = []*pb.LoadReport{{Host: []byte(name), Problems: [][]byte{[]byte("words of release 3")}}}
			for _, command := range commandsOf(e.withFault(fault)) {
				if program, _, _ := strings.Cut(command, " "); program != "sudo" && program != "kubectl" && program != "curve-nbd" {
					t.Errorf("%s, %s: the command %q", setup, fault, command)
				}
			}
		}
	}
}
