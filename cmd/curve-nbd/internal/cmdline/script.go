package cmdline

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/prometheus/procfs"
)

// Programs by their names in /proc.
var (
	shells   = []string{"sh", "bash", "dash", "ksh", "zsh", "fish"}
	wrappers = []string{"sudo", "doas", "timeout", "time"}
)

// InScript reports whether a shell script runs this program. A script that was started by hand has a terminal too,
// and must not stop at a question.
func InScript() bool {
	for pid := os.Getppid(); ; {
		process, err := procfs.NewProc(pid)
		if err != nil {
			return false
		}
		stat, _ := process.Stat()
		if words, _ := process.CmdLine(); !slices.Contains(wrappers, stat.Comm) {
			return runsFile(words)
		}
		pid = stat.PPID
	}
}

// runsFile reports whether a command line is a shell with an operand, and without -c, -i or a file of start-up commands.
func runsFile(words []string) bool {
	if len(words) == 0 || !slices.Contains(shells, filepath.Base(words[0])) {
		return false
	}
	for _, word := range words[1:] {
		switch long := strings.HasPrefix(word, "--"); {
		case !strings.HasPrefix(word, "-"):
			return true
		case long && strings.HasSuffix(word, "file"), !long && strings.ContainsAny(word, "ci"):
			return false
		}
	}
	return false
}
