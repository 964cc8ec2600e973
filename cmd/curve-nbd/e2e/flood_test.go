//go:build !quick

package e2e

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/opencurve/curve-nbd/pki"
)

// A server that has no file left cannot open a chunk or its log.
func TestSilentConnectionsLeaveAServerItsFiles(t *testing.T) {
	t.Parallel()
	const files, flood = 1024, 1500
	dir := t.TempDir()
	mds := launch(t, nil, "mds", "--data-dir", filepath.Join(dir, "mds"), "--listen", "127.0.0.1:0",
		"--min-servers", "1", "--replicas", "1", "--copysets", "1")
	cmd := exec.Command("sh", "-c", fmt.Sprintf(`ulimit -n %d && exec "$0" "$@"`, files), program,
		"chunkserver", "--data-dir", filepath.Join(dir, "cs"), "--mds", mds.address("mds"),
		"--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0", "--http-listen", "127.0.0.1:0")
	cmd.Env = cleanEnv()
	chunkserver := start(t, cmd)

	// A port accepts in order: when one of these returns, the server has seen the whole flood.
	knock := func(t *testing.T, address string) { pki.AnswersWithoutTLS(t.Context(), address) }
	askHealth := func(t *testing.T, address string) {
		answer, err := (&http.Client{Timeout: testTimeout}).Get("http://" + address + "/healthz")
		must(t, err)
		answer.Body.Close()
	}
	for port, queueUp := range map[string]func(*testing.T, string){"chunkserver": knock, "peers": knock, "http": askHealth} {
		address := chunkserver.address(port)
		t.Run(port, func(t *testing.T) {
			for range flood {
				conn, err := net.Dial("tcp", address)
				must(t, err)
				defer conn.Close()
			}
			queueUp(t, address)
			open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", cmd.Process.Pid))
			if err != nil || len(open) > files/3 {
				t.Errorf("%d of %d files are open: %v", len(open), files, err)
			}
		})
	}
	chunkserver.stop()
	mds.stop()
}
