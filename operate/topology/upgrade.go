package topology

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// upgrade says which servers run which version, if they differ.
func (f *facts) upgrade() (found []string) {
	if f.err != nil {
		return nil
	}
	running := map[string][]string{}
	note := func(program, id string) {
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
	}
	if len(running) > 1 {
		for _, program := range slices.Sorted(maps.Keys(running)) {
			found = append(found, program+" runs on "+someOf(running[program]))
		}
		if len(unknown) > 0 {
			found = append(found, "the leading MDS does not know the version of "+someOf(unknown))
		}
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
