package playground

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/internal/process"
	"github.com/opencurve/curve-nbd/internal/strictjson"
	"github.com/opencurve/curve-nbd/operate/topology"
	"github.com/opencurve/curve-nbd/pki"
)

const (
	fileFormat = 1
	// maxFile bounds cluster.json, in bytes.
	maxFile = 1 << 20
)

type memberRole string

const (
	roleMDS         memberRole = "mds"
	roleChunkserver memberRole = "chunkserver"
)

// file is cluster.json.
type file struct {
	Format   int `json:"format"`
	Copysets int `json:"copysets"`
	Replicas int `json:"replicas"`
	// ChunkserverFlags go to every chunkserver, after those made from members.
	ChunkserverFlags []string `json:"chunkserver_flags,omitempty"`
	// TLS is "" if an older program has made the cluster, and TLSDir "" for the default.
	TLS     pki.Mode `json:"tls,omitempty"`
	TLSDir  string   `json:"tls_dir,omitempty"`
	Metrics bool     `json:"metrics,omitempty"`
	Members []member `json:"members"`
}

// member is one server of a cluster.
type member struct {
	// ID is mds1, or cs and the ServerID that the MDS gives the chunkserver.
	ID          string     `json:"id"`
	Role        memberRole `json:"role"`
	Address     string     `json:"address"`
	PeerAddress string     `json:"peer_address,omitempty"`
	HTTPAddress string     `json:"http_address"`
	// Process is the one last started; it may be long gone.
	Process process.ID `json:"process"`
}

// memberIDs is what a member may be called: it becomes a file name.
var memberIDs = regexp.MustCompile(`^(mds|cs)[1-9][0-9]{0,5}$`)

// decode parses cluster.json strictly. It checks the format number first, so that the file of a newer program gets a
// clear error.
func decode(b []byte) (*file, error) {
	bad := func(format string, args ...any) (*file, error) {
		return nil, fmt.Errorf("%w: "+format, append([]any{backend.ErrInvalid}, args...)...)
	}
	if len(b) > maxFile {
		return bad("more than %d bytes", maxFile)
	}
	var newer struct {
		Format int `json:"format"`
	}
	if err := json.Unmarshal(b, &newer); err != nil {
		return bad("not the JSON it should be (%w)", err)
	}
	if newer.Format > fileFormat {
		return nil, fmt.Errorf("%w: format %d, this program knows up to %d: use the newer program",
			backend.ErrNotSupported, newer.Format, fileFormat)
	}
	var f file
	if err := strictjson.Decode(b, &f); err != nil {
		return bad("%w", err)
	}
	if f.Format < 1 || f.Copysets < 1 || f.Replicas < 1 {
		return bad("format %d, %d copysets, %d replicas: each must be 1 or more", f.Format, f.Copysets, f.Replicas)
	}
	for i, m := range f.Members {
		if err := m.check(); err != nil {
			return bad("member %d: %w", i, err)
		}
		if f.index(m.ID) != i {
			return bad("member %s is there twice", m.ID)
		}
	}
	if n := len(f.of(roleMDS)); n%2 == 0 {
		return bad("it has %d MDS, want an odd number", n)
	}
	return &f, nil
}

func (m *member) check() error {
	prefix := map[memberRole]string{roleMDS: "mds", roleChunkserver: "cs"}[m.Role]
	if prefix == "" || !memberIDs.MatchString(m.ID) || !strings.HasPrefix(m.ID, prefix) {
		return fmt.Errorf("id %q, role %q: want mds1 or cs1 and the like, with role mds or chunkserver", m.ID, m.Role)
	}
	addresses := []string{m.Address, m.HTTPAddress}
	if m.Role == roleChunkserver {
		addresses = append(addresses, m.PeerAddress)
	}
	for _, a := range addresses {
		if _, _, err := net.SplitHostPort(a); err != nil {
			return fmt.Errorf("%s: address %q: want HOST:PORT", m.ID, a)
		}
	}
	if m.Process.PID < 0 {
		return fmt.Errorf("%s: pid %d", m.ID, m.Process.PID)
	}
	return nil
}

// index returns where the member is, -1 for none.
func (f *file) index(id string) int {
	return slices.IndexFunc(f.Members, func(m member) bool { return m.ID == id })
}

// of returns the members of a role.
func (f *file) of(role memberRole) []*member {
	var found []*member
	for i := range f.Members {
		if f.Members[i].Role == role {
			found = append(found, &f.Members[i])
		}
	}
	return found
}

// selection returns the members with these ids, or all if there are none. An unknown id is backend.ErrNotFound.
func (f *file) selection(ids []string) ([]*member, error) {
	all := each.Map(f.Members, func(m member) string { return m.ID })
	if len(ids) == 0 {
		ids = all
	}
	var found []*member
	for _, id := range ids {
		i := f.index(id)
		if i < 0 {
			return nil, fmt.Errorf("%w: the cluster has no server %q: it has %s", backend.ErrNotFound, id, strings.Join(all, ", "))
		}
		found = append(found, &f.Members[i])
	}
	return found, nil
}

// servers are the members as others know them.
func (f *file) servers() (mds, chunkservers []topology.Server) {
	for _, m := range f.Members {
		s := topology.Server{ID: m.ID, Address: m.Address, PeerAddress: m.PeerAddress}
		if m.Process.Alive() {
			s.PID = m.Process.PID
		}
		if m.Role == roleMDS {
			mds = append(mds, s)
		} else {
			chunkservers = append(chunkservers, s)
		}
	}
	return mds, chunkservers
}

// mdsAddresses is where clients find the metadata.
func (f *file) mdsAddresses() []string {
	return each.Map(f.of(roleMDS), func(m *member) string { return m.Address })
}

// dial prepares to ask the MDS; it does not wait for one.
func (f *file) dial() (*remote.Meta, error) {
	links, err := f.links()
	if err != nil {
		return nil, err
	}
	return remote.DialMeta(f.mdsAddresses(), remote.MetaOptions{Dialer: links.Dial(pki.MDS)})
}

// look asks the servers how they are.
func (f *file) look(ctx context.Context, meta *remote.Meta) topology.Status {
	links, _ := f.links() // meta was dialled with the same
	mds, chunkservers := f.servers()
	return topology.Look(ctx, meta, links.Dial(pki.Chunkserver), mds, chunkservers)
}
