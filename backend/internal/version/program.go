package version

import (
	"runtime/debug"
	"strings"
	"sync"
)

// maxProgram bounds the version of a program, in bytes.
const maxProgram = 128

// Program returns the version of this program as `curve-nbd version` prints it. It is never empty.
var Program = sync.OnceValue(func() string {
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Version != "" {
		return info.Main.Version
	}
	return "unknown"
})

// Printable shortens the version that another program has reported, and replaces all but printable ASCII.
func Printable(program string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' {
			return '?'
		}
		return r
	}, program[:min(len(program), maxProgram)])
}
