// Package nqn checks NVMe qualified names, and the secrets that go with them.
package nqn

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

const (
	// DiscoveryName is that of the subsystem which lists the others.
	DiscoveryName = "nqn.2014-08.org.nvmexpress.discovery"
	// maxName is the longest NVMe qualified name (NQN), in bytes.
	maxName = 223
)

// errName is wrapped by the errors of Check.
var errName = errors.New("not an NVMe qualified name")

var nameStart = regexp.MustCompile(`^nqn\.[0-9]{4}-(0[1-9]|1[0-2])\.[^.:]`)

// Is says whether a name is meant to be an NQN, valid or not.
func Is(s string) bool { return len(s) >= 4 && strings.EqualFold(s[:4], "nqn.") }

// Check checks the name of a subsystem or a host. Unlike iSCSI names, NQNs are compared byte by byte.
func Check(s string) error {
	switch {
	case len(s) > maxName:
		return fmt.Errorf("%w: %.64q has %d bytes: use at most %d", errName, s, len(s), maxName)
	case !nameStart.MatchString(s):
		return fmt.Errorf("%w: %q: use nqn.YYYY-MM.REVERSED-DOMAIN:ANYTHING, as in nqn.2026-12.io.curve:db", errName, s)
	case !utf8.ValidString(s) || strings.ContainsFunc(s, func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) }):
		return fmt.Errorf("%w: %q: use printable UTF-8 without spaces", errName, s)
	}
	return nil
}
