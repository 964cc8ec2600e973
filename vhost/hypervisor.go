package vhost

import (
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strings"
)

const (
	maxCommandLine = 1 << 20
	// fewBackends is how many memory objects fit into a table of 8 regions. A PC's holes cut the first one into pieces.
	fewBackends = 2
)

// hypervisor is what a client's command line says about it. The protocol names neither a program nor a version, and
// some faults of QEMU need a treatment that other clients must not get. The zero value is any other client.
type hypervisor struct {
	isQEMU bool
	// hasPlainMemory says that it is a QEMU whose memory has few regions, and cannot be hot-plugged.
	hasPlainMemory bool
}

func hypervisorOf(pid int) hypervisor {
	f, err := os.Open(fmt.Sprintf("/proc/%d/cmdline", pid))
	if err != nil {
		return hypervisor{}
	}
	defer f.Close()
	line, _ := io.ReadAll(io.LimitReader(f, maxCommandLine))
	return parseCommandLine(string(line))
}

func parseCommandLine(line string) (h hypervisor) {
	program, options, _ := strings.Cut(line, "\x00")
	program = path.Base(program)
	h.isQEMU = strings.HasPrefix(program, "qemu-system-") || program == "qemu-kvm" || program == "kvm"
	mayHaveMore := slices.ContainsFunc([]string{"maxmem", "max-size", "-readconfig", "-preconfig"}, func(word string) bool { return strings.Contains(options, word) })
	h.hasPlainMemory = h.isQEMU && !mayHaveMore && strings.Count(options, "memory-backend-") <= fewBackends
	return h
}
