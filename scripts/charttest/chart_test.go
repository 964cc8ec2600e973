package charttest

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"

	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

const threeNodes = "cluster.nodes={a=192.0.2.1,b=192.0.2.2,c=2001:db8::3}"

// render runs the Helm that `scripts/deps.sh helm` installs.
func render(t *testing.T, values string, flags ...string) (string, error) {
	tier.SkipQuick(t)
	cache, _ := os.UserCacheDir()
	helm, err := exec.LookPath(filepath.Join(cache, "curve-nbd/helm/bin/helm"))
	if err != nil {
		need.Missing(t, "run scripts/deps.sh helm")
	}
	chart := t.TempDir()
	if err := os.CopyFS(chart, os.DirFS("../chart")); err != nil { // Go's test cache sees only the files that this process reads
		t.Fatal(err)
	}
	// In a checkout, only git's files count: Helm would render an editor's backup too.
	if exec.Command("git", "ls-files", "--error-unmatch", "../chart/Chart.yaml").Run() == nil {
		stray, _ := exec.Command("git", "-C", "../chart", "ls-files", "-z", "--others").Output()
		for _, file := range strings.FieldsFunc(string(stray), func(r rune) bool { return r == 0 }) {
			if err := os.RemoveAll(filepath.Join(chart, file)); err != nil {
				t.Fatal(err)
			}
		}
	}
	cmd := exec.Command(helm, append([]string{"template", "curve-nbd", chart, "--kube-version=1.34.0", "--set", values}, flags...)...)
	cmd.Env = []string{"HOME=" + t.TempDir()}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

type pod struct {
	NodeSelector map[string]any `yaml:"nodeSelector"`
	Containers   []struct {
		Name            string
		Command         []string
		SecurityContext struct{ Privileged bool } `yaml:"securityContext"`
	}
}

type object struct {
	Metadata struct{ Name string }
	Rules    []struct{ Resources, Verbs []string }
	Spec     struct{ Template struct{ Spec pod } }
}

func objects(t *testing.T, values string, flags ...string) (all []object) {
	out, err := render(t, values, flags...)
	if err != nil {
		t.Fatalf("%s: %v: %s", values, err, out)
	}
	for text := range strings.SplitSeq(out, "\n---\n") {
		var o object
		if err := yaml.Unmarshal([]byte(text), &o); err != nil {
			t.Fatal(err)
		}
		all = append(all, o)
	}
	return all
}

func TestEachBackendGetsItsContainersWithLeastPrivilege(t *testing.T) {
	const always = "controller/driver controller/gateway controller/provisioner controller/resizer gateway/gateway:privileged node/driver:privileged node/registrar "
	for values, want := range map[string]string{
		threeNodes:                            always + "controller/snapshotter certificates/certificates certificates-0/certificates certificates-1/certificates nodes/nodes chunkserver/chunkserver mds/mds",
		"mds=192.0.2.1:6700,gateway.secret=s": always + "controller/snapshotter",
		"curvebs=192.0.2.1:6700,gateway.args={--curve-user=u}":                                        always,
		"curvebs=192.0.2.1:6700,gateway.args={--curve-user=u,--curve-snapshot-server=192.0.2.1:5555}": always + "controller/snapshotter",
	} {
		var got []string
		for _, o := range objects(t, values, "--api-versions=snapshot.storage.k8s.io/v1") {
			for _, c := range o.Spec.Template.Spec.Containers {
				name := strings.TrimPrefix(o.Metadata.Name, "curve-nbd-") + "/" + c.Name
				if c.SecurityContext.Privileged {
					name += ":privileged"
				}
				got = append(got, name)
				if len(c.Command) > 2 && exec.Command("sh", "-nc", c.Command[2]).Run() != nil {
					t.Errorf("the script of %s does not parse: %s", name, c.Command[2])
				}
			}
			for _, rule := range o.Rules {
				if slices.Contains(rule.Resources, "secrets") && !slices.Equal(rule.Verbs, []string{"create"}) {
					t.Errorf("%s may %v Secrets", o.Metadata.Name, rule.Verbs)
				}
			}
		}
		slices.Sort(got)
		if !slices.Equal(got, slices.Sorted(strings.FieldsSeq(want))) {
			t.Errorf("%s: %v", values, got)
		}
	}
}

func TestUsualValuesAreAccepted(t *testing.T) {
	selecting := 0
	for _, o := range objects(t, threeNodes+",nodeSelector.storage=true,resources=null,enabled=true,tolerations[0].operator=Exists,storageClass.parameters.iops=500") {
		if o.Spec.Template.Spec.NodeSelector["storage"] == "true" {
			selecting++
		}
	}
	if selecting != 4 {
		t.Errorf("%d pods have the label as a string, want 4", selecting)
	}
}

func TestBadValuesAreRefusedWithTheirCause(t *testing.T) {
	for values, says := range map[string]string{
		"image=x":                                              "exactly one",
		"cluster.node={a}":                                     "node",
		"cluster.nodes={a}":                                    "write a=IP",
		"cluster.nodes={a=192.0.2.1:6700}":                     "without a port",
		"cluster.nodes={a=192.0.2.1,b=192.0.2.1}":              "its own address",
		"cluster.nodes={a=192.0.2.1},cluster.zones.b=x":        "not in cluster.nodes",
		"mds=192.0.2.1:6700":                                   "gateway.secret",
		"curvebs=192.0.2.1:6700":                               "--curve-user",
		threeNodes + ",cluster.retired={a}":                    "remove it from one",
		threeNodes + ",cluster.zones.a=it's":                   "zones",
		threeNodes + ",directory=..":                           "directory",
		threeNodes + ",imagePullSecrets={registry}":            "imagePullSecrets",
		threeNodes + ",storageClass.parameters.encrypted=true": "node-stage-secret-name",
	} {
		if out, err := render(t, values); err == nil || !strings.Contains(out, says) {
			t.Errorf("%s: %v: %.300s", values, err, out)
		}
	}
}

func TestOptionalPartsAppearWithTheirValuesOrTheirCRDs(t *testing.T) {
	plain, err := render(t, threeNodes)
	full, fullErr := render(t, threeNodes+",metrics.enabled=true,seLinuxMount=true,cluster.zones.a=east,storageClass.mountOptions={noatime}",
		"--api-versions=snapshot.storage.k8s.io/v1,cbt.storage.k8s.io/v1beta1,monitoring.coreos.com/v1/ServiceMonitor")
	if err != nil || fullErr != nil {
		t.Fatal(plain, full)
	}
	for _, part := range []string{
		"--http-listen=:6701", "--http-listen=:6702", "kind: ServiceMonitor", "seLinuxMount: true", "/etc/selinux", "zone='east'",
		`mountOptions: ["noatime"]`, "kind: SnapshotMetadataService", "tokenreviews",
	} {
		if strings.Contains(plain, part) || !strings.Contains(full, part) {
			t.Errorf("%s: %v by default, and %v when asked for", part, strings.Contains(plain, part), strings.Contains(full, part))
		}
	}
}

func TestNodesGetThePackagesRulesForGuests(t *testing.T) {
	const name = "12-curve-nbd-guests.rules"
	if said, err := exec.Command("diff", "../udev/"+name, "../chart/files/"+name).CombinedOutput(); err != nil {
		t.Errorf("copy scripts/udev/%s to scripts/chart/files: %s", name, said)
	}
	if out, err := render(t, threeNodes); !strings.Contains(out, "curve-nbd guest-*") {
		t.Errorf("no pod gets the rules: %v", err)
	}
}
