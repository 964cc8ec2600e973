// Package machine finds out which chunkservers run on the same machine.
//
// Two chunkservers share a machine if they report the same identity or advertise the same host. The
// identity recognises a machine with several addresses. The address covers containers that publish
// ports of their host, and chunkservers of older releases, which report no identity.
package machine

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/opencurve/curve-nbd/backend"
)

// maxSize bounds an identity, in bytes.
const maxSize = 255

// bootMark separates the host name from the boot id in an identity.
const bootMark = "#"

// Local returns the identity of this machine: its host name and the boot id of its kernel. The boot id
// tells apart machines that were cloned from one image and kept its host name.
func Local() string {
	name, _ := os.Hostname()
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	identity := name + bootMark + strings.TrimSpace(string(boot))
	if identity == bootMark || Check(identity) != nil {
		return "" // the address decides
	}
	return identity
}

// Check reports, as backend.ErrInvalid, what is wrong with an identity. An empty one is valid.
func Check(identity string) error {
	if len(identity) > maxSize || !utf8.ValidString(identity) || strings.ContainsFunc(identity, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return fmt.Errorf("%w: machine %.80q: use at most %d bytes of printable UTF-8", backend.ErrInvalid, identity, maxSize)
	}
	return nil
}

// Host returns the host of HOST:PORT, or "" if the address has another form.
func Host(address string) string {
	host, _, _ := net.SplitHostPort(address)
	return strings.ToLower(host)
}

// Names returns the name of each server's machine. Two servers get the same name exactly if they share
// a machine. Names are valid identities, so a client can group the answer of any MDS again.
func Names(servers []backend.ServerInfo) []string {
	root := group(servers)
	label := make([]string, len(servers))
	for i, s := range servers {
		name, _, _ := strings.Cut(s.Machine, bootMark)
		label[root[i]] = cmp.Or(label[root[i]], name)
	}
	uses := map[string]int{}
	for i, s := range servers {
		if root[i] == i {
			label[i] = cmp.Or(label[i], Host(s.Address), s.ID.Name())
			uses[label[i]]++
		}
	}
	names := make([]string, len(servers))
	for i, first := range root {
		names[i] = label[first]
		if uses[names[i]] > 1 {
			names[i] += " (" + cmp.Or(Host(servers[first].Address), servers[first].ID.Name()) + ")"
		}
	}
	return names
}

// group returns for each server the index of the first server on its machine.
func group(servers []backend.ServerInfo) []int {
	root := make([]int, len(servers))
	find := func(i int) int {
		for root[i] != i {
			i = root[i]
		}
		return i
	}
	type sign struct{ identity, host string }
	seen := make(map[sign]int, 2*len(servers))
	for i, s := range servers {
		root[i] = i
		for _, one := range [...]sign{{identity: s.Machine}, {host: Host(s.Address)}, {host: Host(s.PeerAddress)}} {
			if other, ok := seen[one]; ok {
				a, b := find(i), find(other)
				root[max(a, b)] = min(a, b)
			} else if one != (sign{}) {
				seen[one] = i
			}
		}
	}
	for i := range root {
		root[i] = find(i)
	}
	return root
}
