package version

import (
	"crypto/sha256"
	"debug/elf"
	"fmt"
	"runtime/debug"
	"strings"
	"sync"
)

// maxProgram bounds the version of a program, in bytes.
const maxProgram = 128

// stamp is the version that a package's build has given to the linker, or "".
var stamp string

// Number is the version of these sources. scripts/package.sh reads this line, and a test compares the chart and the
// changelog with it.
const Number = "0.6.0"

// Program returns the version of this program as `curve-nbd version` prints it: Number, and behind a "+" the commit or else
// a part of the build id. Two different programs must never seem the same, or an upgrade would skip a server.
var Program = sync.OnceValue(func() string {
	if stamp != "" {
		return stamp
	}
	git := map[string]string{}
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, s := range info.Settings {
			git[s.Key] = s.Value
		}
	}
	if git["vcs.modified"] == "false" && git["vcs.revision"] != "" {
		return fmt.Sprintf("%s+%.8s", Number, git["vcs.revision"])
	} else if id := buildID("/proc/self/exe"); id != nil {
		return fmt.Sprintf("%s+build.%.6x", Number, sha256.Sum256(id))
	}
	return Number
})

// buildID returns the note in which the Go linker identifies a program's contents, or nil.
func buildID(path string) []byte {
	program, err := elf.Open(path)
	if err != nil {
		return nil
	}
	defer program.Close()
	if note := program.Section(".note.go.buildid"); note != nil {
		id, _ := note.Data()
		return id
	}
	return nil
}

// Printable shortens the version that another program has reported, and replaces all but printable ASCII.
func Printable(program string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return '?'
		}
		return r
	}, program[:min(len(program), maxProgram)])
}
