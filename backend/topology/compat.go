package topology

import (
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend/problem"
)

// Servers up to release 3 report their trouble as one text, and an MDS of these releases passes on only that text.
// Their wording can no longer change, so this file, and no other, may recognize kinds by it. A text may join several
// troubles, so it yields one problem for each kind whose phrase it contains.

var release3Phrases = []struct {
	phrase string
	kind   problem.Kind
}{
	{" hangs for ", problem.DiskHung},
	{"writes to the disk fail", problem.DiskFailing},
	{"disk full", problem.DiskFull},
	{"disk is full", problem.DiskFull},
	{"the disk is slow", problem.DiskSlow},
	{" has failed: ", problem.ReplicaFailed},
	{"`curve-nbd copyset recover", problem.ReplicaFailed},
	{"no write gets through", problem.WritesStuck},
	{"other chunkservers do not reach it", problem.ChunkserverUnreachable},
	{"copying them from another MDS", problem.MDSDiverged},
	{"accept-restore", problem.MetadataRestored},
	{"no backup of the metadata", problem.MetadataBackupFailing},
}

// reportedBy returns the problems that a server has sent, or else those in its description of trouble.
func reportedBy(sent problem.List, trouble string, onlyLostData bool) problem.List {
	if trouble == "" || sent != (problem.List{}) {
		return sent
	}
	var kinds []problem.Kind
	for _, known := range release3Phrases {
		if strings.Contains(trouble, known.phrase) && !slices.Contains(kinds, known.kind) {
			kinds = append(kinds, known.kind)
		}
	}
	if onlyLostData {
		kinds = []problem.Kind{problem.DataLost}
	} else if len(kinds) == 0 || kinds[0] == problem.MetadataBackupFailing && strings.Contains(trouble, "; ") {
		// A failing backup alone allows a restart, so it must not stand for a text that may join it with other trouble.
		kinds = append(kinds, problem.Unclassified)
	}
	var all []Problem
	for _, kind := range kinds {
		all = append(all, problem.New(kind, problem.Subject{}, "%s", trouble))
	}
	return problem.ListOf(all...)
}
