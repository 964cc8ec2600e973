//go:build !quick

package e2e

import (
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/gateway/api"
)

// The thief has all that a gateway has: its certificate, and with that the credentials of its bucket.
func TestEncryptedVolumeComesBackFromItsLockedSnapshotAndItsLockedBackup(t *testing.T) {
	t.Parallel()
	b, c := startLockedBucket(t), clusterUp(t, "--copysets", "3")
	c.addBulkPool(t.TempDir())
	mds, _, err := c.Servers()
	must(t, err)
	g, credentials := c.serve(), b.user("s3:*")
	c.must("key", "export", t.TempDir()+"/recovery.key")
	g.must("volume", "create", "db", "8M", "--encrypt", "--chunk-size", "1M", "--segment-size", "4M")
	b.addTarget(g, credentials)
	const older, newer = 1, 5<<20 + 1
	g.writeMarked("db", older)
	g.must("backup", "create", "db", "--to", "locked")
	g.writeMarked("db", newer)
	g.must("backup", "create", "db", "--to", "locked") // which needs the packs of the first
	g.must("volume", "schedule", "set", "db", "--every", "1h", "--keep-last", "48", "--lock", "48h")
	var locked string
	g.eventually("the schedule locks no snapshot", func() bool {
		for _, s := range mustJSON[[]api.Volume](g, "volume", "snapshot", "list", "db") {
			if s.LockedUntil != "" {
				locked = s.Name
			}
		}
		return locked != ""
	})

	b.destroy(g, credentials)
	g.stop()
	attackAsGateway(t, mds[0].Address, locked)

	g = c.serve()
	g.must("volume", "recover", "db")
	g.must("volume", "snapshot", "rollback", locked)
	place := lockedPlace + keyFlag(t, backupKey) + " " + strings.Join(b.user(lockActions...).flags, " ")
	typeCommand(g, 0, "backup restore "+place+" db/latest restored"+advisedTime(g, place))
	for _, volume := range []string{"db", "restored"} {
		g.wantMarked(volume, older)
		g.wantMarked(volume, newer)
		if !mustJSON[api.Volume](g, "volume", "info", volume).Encrypted {
			t.Errorf("%s is plain", volume)
		}
	}
}
