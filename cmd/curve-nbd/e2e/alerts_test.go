//go:build !quick

package e2e

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/s3test"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

const monitoringDir = "../../../scripts/monitoring/"

// scraper is a real Prometheus with the shipped rules, which fire without their delays.
type scraper struct {
	t       *testing.T
	address string
}

func needPrometheus(t *testing.T) {
	tier.SkipQuick(t)
	need.Tools(t, "prometheus", "promtool")
}

func (c *cluster) scrapeWithPrometheus(targets ...string) scraper {
	t, dir := c.t, c.t.TempDir()
	members, err := os.ReadFile(c.Path("cluster.json"))
	must(t, err)
	for _, m := range regexp.MustCompile(`"http_address":\s*"(.+?)"`).FindAllStringSubmatch(string(members), -1) {
		targets = append(targets, m[1])
	}
	rules, err := os.ReadFile(monitoringDir + "alerts.yml")
	must(t, err)
	must(t, os.WriteFile(dir+"/alerts.yml", regexp.MustCompile(`(?m)^ +for: .*$`).ReplaceAll(rules, nil), 0o600))
	must(t, os.WriteFile(dir+"/config.yml", fmt.Appendf(nil, `
global: {scrape_interval: 1s, evaluation_interval: 1s}
rule_files: [alerts.yml]
scrape_configs: [{job_name: curve, static_configs: [{targets: ["%s"]}]}]`, strings.Join(targets, `","`)), 0o600))
	p := scraper{t, freeAddress(t)}
	cmd := exec.CommandContext(t.Context(), "prometheus", "--config.file", dir+"/config.yml", "--storage.tsdb.path", dir+"/data", "--web.listen-address", p.address)
	must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	p.await(fmt.Sprint("count(sum_over_time(up[1m]) > 2) == ", len(targets)))
	return p
}

func (p scraper) query(expr string) ([]json.RawMessage, error) {
	reply, err := http.Get("http://" + p.address + "/api/v1/query?query=" + url.QueryEscape(expr))
	if err != nil {
		return nil, err
	}
	defer reply.Body.Close()
	if reply.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s: %s", expr, reply.Status)
	}
	var answer struct {
		Data struct{ Result []json.RawMessage }
	}
	err = json.NewDecoder(reply.Body).Decode(&answer)
	return answer.Data.Result, err
}

func (p scraper) await(expr string) {
	p.t.Helper()
	for deadline := time.Now().Add(40 * time.Second); time.Now().Before(deadline); time.Sleep(200 * time.Millisecond) {
		if found, _ := p.query(expr); len(found) > 0 {
			return
		}
	}
	alerts, err := p.query("ALERTS")
	p.t.Fatalf("not in time: %s; alerts: %s, %v", expr, alerts, err)
}

func TestAlertsForDeadChunkservers(t *testing.T) {
	needPrometheus(t)
	t.Parallel()
	if o := runTool(t, "promtool", "check", "rules", monitoringDir+"alerts.yml"); o.code != 0 {
		t.Fatal(o.stdout, o.stderr)
	}
	c := clusterUp(t, "--metrics")
	p := c.scrapeWithPrometheus()
	p.await(`curve_cluster_certificates{state="valid"} == 4`)
	p.await(`absent(ALERTS)`)
	c.kill("cs2")
	p.await(`ALERTS{alertname="CurveChunkserverDown",server="cs2"} unless on () ALERTS{severity="critical"}`)
	c.kill("cs3")
	p.await(`ALERTS{alertname="CurveNoMajority"}`)
	c.must("cluster", "start")
	p.await(`absent(ALERTS)`)

	text, err := os.ReadFile(monitoringDir + "dashboard.json")
	must(t, err)
	var dashboard struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	must(t, json.Unmarshal(text, &dashboard))
	for _, panel := range dashboard.Panels {
		_, err := p.query(strings.ReplaceAll(panel.Targets[0].Expr, "$__rate_interval", "1m"))
		must(t, err)
	}
}

func TestAlertsForFullDiskAndFailedBackup(t *testing.T) {
	needPrometheus(t)
	t.Parallel()
	c := clusterUp(t, "--metrics")
	g := c.serve("--http-listen", "127.0.0.1:0")
	g.must("volume", "create", "v", "--size", "1G")
	seededRuns{0: 1}.write(g, "v")
	g.must("backup", "create", "v", "--to", t.TempDir())
	p := c.scrapeWithPrometheus(g.address("http"))
	p.await(`absent(ALERTS)`)

	u := &s3User{g, s3test.Start(t)}
	u.s3.SetFault(func(w http.ResponseWriter, r *http.Request) bool {
		refused := r.Method == http.MethodPut && strings.Contains(r.URL.Path, "/packs/")
		if refused {
			s3test.Refuse(w, http.StatusForbidden, "AccessDenied", "denied")
		}
		return refused
	})
	u.detach("backup create v --to " + plainBucket)
	p.await(`ALERTS{alertname="CurveBackupFailed"}`)

	launch(t, nil, "chunkserver", "--mds", c.awaitHealthy().MDS[0].Address, "--data-dir", t.TempDir(),
		"--listen", freeAddress(t), "--peer-listen", freeAddress(t), "--reserve", "100T")
	p.await(`ALERTS{alertname="CurveDiskFull",server="cs4"}`)
}

// Servers renew their certificates, but not beyond the end of the authority's.
func TestAlertsForCertificateNearItsEnd(t *testing.T) {
	needPrometheus(t)
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "tls")
	c := clusterUp(t, "--metrics", "--tls-dir", dir)
	c.must("cluster", "stop", "--kill")
	ca, err := tls.LoadX509KeyPair(dir+"/ca-cert.pem", dir+"/ca-key.pem")
	must(t, err)
	ca.Leaf.NotAfter = time.Now().Add(72 * time.Hour)
	der, err := x509.CreateCertificate(rand.Reader, ca.Leaf, ca.Leaf, ca.Leaf.PublicKey, ca.PrivateKey)
	must(t, err)
	must(t, os.WriteFile(dir+"/ca-cert.pem", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600))
	must(t, os.Remove(dir+"/chunkserver-cert.pem"))
	c.must("cluster", "start")
	c.scrapeWithPrometheus().await(`ALERTS{alertname="CurveCertificateExpiring",state="expiring"}`)
}

func TestAlertRulesInVirtualTime(t *testing.T) {
	needPrometheus(t)
	t.Parallel()
	if o := runTool(t, "promtool", "test", "rules", "testdata/alerts_test.yml"); o.code != 0 {
		t.Fatal(o.stdout, o.stderr)
	}
}
