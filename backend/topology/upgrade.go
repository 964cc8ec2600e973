package topology

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend/internal/version"
)

// unreported stands for the version of a program that does not report one.
const unreported = "an earlier release"

// upgrade says which servers run which version, if they differ, and which features wait for which chunkservers.
func (f *facts) upgrade() (found []string) {
	if f.err != nil {
		return nil
	}
	running, behind := map[string][]string{}, map[uint32][]string{}
	note := func(program, id string) {
		program = cmp.Or(program, unreported)
		running[program] = append(running[program], id)
	}
	for _, m := range f.members {
		if m.Alive {
			note(m.Program, memberOf(m).ID)
		}
	}
	var unknown []string
	for _, s := range f.servers {
		if s.Version == 0 && s.Program == "" {
			unknown = append(unknown, s.ID.Name())
			continue
		}
		note(s.Program, s.ID.Name())
		if s.Version != 0 && len(version.Lacking(s.Version)) > 0 {
			behind[s.Version] = append(behind[s.Version], s.ID.Name())
		}
	}
	if len(running) > 1 {
		for _, program := range slices.Sorted(maps.Keys(running)) {
			found = append(found, program+" runs on "+someOf(running[program]))
		}
		if len(unknown) > 0 {
			found = append(found, "the leading MDS does not know the version of "+someOf(unknown))
		}
	}
	for _, v := range slices.Sorted(maps.Keys(behind)) {
		found = append(found, fmt.Sprintf("these features wait for the upgrade of %s: %s", someOf(behind[v]), strings.Join(version.Lacking(v), ", ")))
	}
	return found
}

// someOf lists the first few names, and counts the rest.
func someOf(names []string) string {
	if len(names) <= maxNamed {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNamed], ", "), len(names)-maxNamed)
}
