package member

import (
	"strings"
	"testing"
)

var clusterKeys = map[string]any{"mds": []string{"n1:6700", "[fd00::2]:6700"}, "control_group": "0123"}

func TestTheOperatorsSettingsSurviveJoinAndLeave(t *testing.T) {
	for _, text := range []string{
		"",
		"# mine\ndata_dir: /srv/a # here\n# mds: [a]\nnbd_listen:\n  - unix:/a\n",
		"---\r\n\"data_dir\" : /a\r\nlog_level: info\r\n",
	} {
		before, _ := parseGatewaySettings("file", text)
		edited, err := before.onCluster(clusterKeys)
		joined, _ := parseGatewaySettings("file", edited)
		if err != nil || joined.get("mds") != "n1:6700,[fd00::2]:6700" || joined.get("data_dir") != "" || joined.get("control_group") != "0123" {
			t.Errorf("%q becomes %q, %v", text, edited, err)
		}
		if again, _ := joined.onCluster(clusterKeys); again != edited || joined.offCluster() != text {
			t.Errorf("%q is %q after a second join, and %q after leaving", text, again, joined.offCluster())
		}
	}
}

func FuzzAnEditChangesNoOtherSetting(f *testing.F) {
	f.Add("{data_dir: /a, log_level: info}")
	f.Add("log_level: info\ndata_dir:\n  /a\n")
	f.Add("log_level: |\n  a\n---\ndata_dir: b")
	f.Fuzz(func(t *testing.T, text string) {
		before, err := parseGatewaySettings("file", text[:min(len(text), 4096)])
		if err != nil {
			return
		}
		before.offCluster()
		edited, err := before.onCluster(clusterKeys)
		after, _ := parseGatewaySettings("file", edited)
		if err == nil && (after.get("log_level") != before.get("log_level") || after.get("data_dir") != "") || err != nil && !strings.Contains(err.Error(), "cannot edit") {
			t.Errorf("%q becomes %q, %v", text, edited, err)
		}
	})
}
