//go:build !quick

package e2e

import (
	"net/http"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/s3test"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

func TestThrottledClientsLeaveTheLatencyLow(t *testing.T) {
	t.Parallel()
	g := serve(t, nil, "--data-dir", t.TempDir(), "--nbd-listen", "tcp:127.0.0.1:0", "--iscsi-listen", "127.0.0.1:0", "--http-listen", "127.0.0.1:0")
	g.must("volume", "create", "v", "--size", "64M")
	g.must("volume", "set", "v", "--iops", "40", "--iops-burst", "1")
	g.must("target", "create", vm1)
	g.must("lun", "add", vm1, "v")
	g.must("acl", "add", vm1, "any")
	for _, url := range []string{"nbd://" + strings.TrimPrefix(g.address("nbd"), "tcp:") + "/v", "iscsi://" + strings.TrimPrefix(g.address("iscsi"), "tcp:") + "/" + vm1 + "/0"} {
		// Requests of 1 MiB also wait for buffers, and larger ones are served in pieces.
		for _, load := range []string{"-s 4k -c 32", "-s 1M -c 32", "-s 1M -c 32 -w", "-s 4M -c 8 -w"} {
			runTool(t, "qemu-img", append(strings.Fields("bench -f raw -d 32 "+load), url)...)
		}
	}
	g.open("v") // Only open volumes have a histogram.
	metrics := finish(t, exec.Command("curl", "-s", "--noproxy", "*", "http://"+g.address("http")+"/metrics")).stdout
	total := func(name string) (sum float64) {
		for _, m := range regexp.MustCompile(`(?m)^`+name+`\{.*\} (\S+)$`).FindAllStringSubmatch(metrics, -1) {
			value, _ := strconv.ParseFloat(m[1], 64)
			sum += value
		}
		return sum
	}
	// With the wait for the limit, the mean would be about 0.3 s.
	for _, name := range []string{"curve_gateway_request_seconds", "curve_volume_request_seconds", "curve_volume_stage_seconds"} {
		mean := total(name+"_sum") / total(name+"_count")
		t.Logf("%s: %.4f s for each of %v", name, mean, total(name+"_count"))
		if !(mean < 0.05) {
			t.Fail()
		}
	}
}

func TestAHungS3IsReportedWithinAMinute(t *testing.T) {
	t.Parallel()
	u := emptyMachine(t, s3test.Start(t))
	u.must("volume", "create", "v", "--size", "8M")
	seededRuns{0: 1}.write(u.gateway, "v")
	u.do("backup target add far " + plainBucket)
	reached, release := u.hold(http.MethodPut, 1)
	id := u.detach("backup create v --to far")
	reached()
	for deadline := time.Now().Add(time.Minute); u.cli("health").code == 0 && time.Now().Before(deadline); {
		time.Sleep(time.Second)
	}
	u.expect(exitDegraded, "`curve-nbd task cancel "+id+"`", "health")
	u.eventually("the task has no reason", func() bool { return strings.Contains(u.must("task", "list"), "far does not answer") })
	u.s3.SetFault(nil)
	release()
	u.do("task wait " + id)
	u.do("health")
}

var _ = tier.Add(TestABackupThatS3KeepsRefusingIsReported, tier.Faults)

func TestABackupThatS3KeepsRefusingIsReported(t *testing.T) {
	t.Parallel()
	u := emptyMachine(t, s3test.Start(t))
	u.must("volume", "create", "v", "--size", "64M")
	data := seededRuns{}
	for i := range uint64(40) { // These fill more than two packs.
		data[i<<20] = 1
	}
	data.write(u.gateway, "v")
	u.do("backup target add far " + plainBucket)
	u.s3.SetFault(func(w http.ResponseWriter, r *http.Request) bool {
		if r.Method == http.MethodPut {
			s3test.Refuse(w, http.StatusServiceUnavailable, "SlowDown", "slow down")
		}
		return r.Method == http.MethodPut
	})
	id := u.detach("backup create v --to far")
	for deadline := time.Now().Add(time.Minute); u.cli("health").code == 0 && time.Now().Before(deadline); {
		time.Sleep(time.Second)
	}
	u.expect(exitDegraded, "the backup of v to far keeps failing", "health")
	u.do("task cancel " + id)
	u.eventually("the problem outlasts its task", func() bool { return u.cli("health").code == 0 })
}
