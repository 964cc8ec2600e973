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

// Program returns the version of this program as `curve-nbd version` prints it. It is never empty. A build that has
// neither a stamp nor data of git gets a part of its build id, so that two different programs never seem the same.
var Program = sync.OnceValue(func() string {
	info, ok := debug.ReadBuildInfo()
	switch {
	case stamp != "":
		return stamp
	case ok && info.Main.Version != "" && info.Main.Version != "(devel)":
		return info.Main.Version
	}
	if id := buildID("/proc/self/exe"); id != nil {
		return fmt.Sprintf("devel+%.6x", sha256.Sum256(id))
	}
	return "unknown"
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
