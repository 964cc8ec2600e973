// Package gatewayname gives a gateway the name under which it owns volumes and tasks.
//
// A gateway gets the volumes of its own name at once, without waiting for their leases. So the name must survive
// restarts, reboots and a renamed host, and two running gateways must never share it. Yet two gateways may have the
// same host name and machine id, or even copies of the same disk.
//
// A new name consists of the host name and the path of the control socket. The gateway keeps it in files. The cluster
// has a record for each name, with a random token of the start that last claimed it. A gateway may claim a name only if
// nobody is announcing it, and if the record is its own: the record has one of the gateway's tokens or, as after a
// reinstallation, its address. Of two cloned machines, the second therefore finds a token that it does not know. It
// takes a new name, with a random suffix.
package gatewayname

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
)

// keptTokens lets a gateway recognise its record in metadata that were restored from a backup.
const keptTokens = 32

// Options of Choose.
type Options struct {
	// Host is the host name, and Control the absolute path of the control socket.
	Host, Control string
	// Dir is a directory that outlasts a reboot. If it cannot be written, the name is kept only beside the socket.
	Dir string
	// Succeeds says that a gateway has run on this control socket, and has just crashed or handed over.
	Succeeds bool
	// Cluster is nil on CurveBS, which also tells clients apart by their addresses.
	Cluster *Cluster
	Log     *slog.Logger
	// kernel is that of this machine, except in tests.
	kernel *kernel
}

// Name is the name of a gateway that runs.
type Name struct {
	// Owner is the name under which it holds volumes and tasks. Machine marks work that only this machine can do, such
	// as a backup to a directory.
	Owner, Machine string

	opts  Options
	files *files
	// tokens are those of the last starts, the newest last.
	tokens []string
}

// Choose returns the gateway's name. It waits for some seconds if it cannot tell otherwise whether that name is in use.
// The caller must have no other gateway on the control socket, and must Close the name when it has stopped.
func Choose(ctx context.Context, o Options) (*Name, error) {
	if o.kernel == nil {
		o.kernel = readKernel()
	}
	n := &Name{opts: o, files: openFiles(o)}
	stored, gone := n.files.read()
	n.Owner, n.Machine, n.tokens = stored.Owner, stored.Machine, stored.Tokens
	if n.Owner == "" {
		n.begin("")
		gone = absence{certain: o.Succeeds}
	}
	// Without a cluster to ask, a name is free only if its holder is known to have exited, or if it is from before a
	// reboot.
	free := gone.certain || gone.atLeast > 0
	var err error
	if o.Cluster != nil {
		free, err = n.claim(ctx, gone)
	}
	if err == nil && !free {
		former := n.Owner
		n.begin(strings.ToLower(rand.Text()[:8]))
		if o.Cluster != nil {
			o.Log.Warn("another gateway has this one's name, because of an equal host name or a cloned disk: this one takes a new name", "was", former, "name", n.Owner)
			_, err = n.claim(ctx, absence{certain: true})
		}
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("choose the gateway's name: %w", err), n.Close())
	}
	n.store()
	return n, nil
}

// begin sets a name that this gateway has never had.
func (n *Name) begin(suffix string) {
	n.Owner, n.Machine, n.tokens = fmt.Sprintf("gateway %s %s", n.opts.Host, n.opts.Control), n.opts.Host, nil
	if suffix != "" {
		n.Owner, n.Machine = n.Owner+" "+suffix, n.Machine+" "+suffix
	}
}

// newToken stores a token before the cluster gets it, so that a crash leaves no record which the gateway does not know.
func (n *Name) newToken() string {
	token := rand.Text()
	n.tokens = slices.Concat(n.tokens[max(0, len(n.tokens)-keptTokens+1):], []string{token})
	n.store()
	return token
}

func (n *Name) store() {
	n.files.write(state{Owner: n.Owner, Machine: n.Machine, Tokens: n.tokens})
}

// Close lets the next gateway have the name.
func (n *Name) Close() error { return n.files.close() }
