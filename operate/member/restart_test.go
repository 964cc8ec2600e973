package member

import (
	"fmt"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/internal/problem"
)

func TestOnlyAFailingBackupOrAMissingKeyAllowsARestartWhateverTheWords(t *testing.T) {
	for _, words := range []string{"plain", "", "a; b", "since then", "no backup of the metadata", "disk full", "accept-restore", "`curve-nbd ", fmt.Sprint(problem.Kinds())} {
		backup := problem.New(problem.MetadataBackupFailing, problem.MDS.Named("mds1"), "%s", words).Explained(words, words)
		for _, kind := range problem.Kinds() {
			beside := backup
			beside.Kind, beside.MutedUntil = kind, "2099-01-01T00:00:00Z" // a mute does not make a restart safe
			got := firstObstacle([]problem.Problem{backup, beside})
			if allowed := kind == problem.MetadataBackupFailing || kind == problem.StoreKeyMissing || kind == problem.VolumeKeyMissing || kind == problem.BackupUnlocked; allowed != (got == "") || !allowed && !strings.HasPrefix(got, string(kind)) {
				t.Errorf("%s that says %.30q: the obstacle is %.60q", kind, words, got)
			}
		}
	}
}
