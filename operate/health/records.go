package health

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/operate/host/site"
)

const (
	// recordsPrefix begins the keys of all Records. The MDS lets a viewer read these, so none may hold a secret.
	recordsPrefix = "health/"
	serverPrefix  = recordsPrefix + "server/"
	mutesKey      = recordsPrefix + "mutes"
	// format is that of all records of this package.
	format = 1
)

// Records is what the metadata keep for the list of problems. A dead server cannot say where it was, and the MDS that
// knew may have failed over since, so that is stored.
type Records struct {
	// Servers has the MDS and the chunkservers, by ID.
	Servers map[string]Server
	Mutes   Mutes
}

// Server is what the leading MDS has last learned from a server.
type Server struct {
	// Role is mds or chunkserver.
	Role, Address string
	Site          site.Site
	// Certificate is the one that it has shown, nil for none. Refusal says why the cluster refuses that, "" if it does not.
	Certificate *x509.Certificate
	Refusal     string
	// SilentSince is when it fell silent, in RFC 3339, "" while it is heard.
	SilentSince string
	// Skew is by how much its clock is ahead of the cluster's, 0 if they agree.
	Skew time.Duration
}

// Equal reports whether both would be stored alike.
func (s Server) Equal(other Server) bool {
	same := s.Certificate.Equal(other.Certificate)
	s.Certificate, other.Certificate = nil, nil
	return same && s == other
}

// server returns the record of a server, or the zero value if that has another address: restored metadata may give an
// ID to another server.
func (l Records) server(id, address string) Server {
	if s := l.Servers[id]; s.Address == address {
		return s
	}
	return Server{}
}

// With returns a copy of the records in which some servers are replaced by newer data.
func (l Records) With(servers map[string]Server) Records {
	all := make(map[string]Server, len(l.Servers))
	maps.Copy(all, l.Servers)
	maps.Copy(all, servers)
	return Records{all, l.Mutes}
}

// serverRecord is the stored form of a Server.
type serverRecord struct {
	Format      int           `json:"format"`
	Role        string        `json:"role"`
	Address     string        `json:"address"`
	Site        site.Site     `json:"site"`
	Certificate []byte        `json:"certificate,omitempty"`
	Refusal     string        `json:"refusal,omitempty"`
	SilentSince string        `json:"silent_since,omitempty"`
	Skew        time.Duration `json:"skew,omitempty"`
}

// decode reads a record of this package into a value whose field at stored has the format. A missing record is empty.
func decode(r backend.Record, into any, stored *int) error {
	if r.Version != 0 && (len(r.Data) > backend.MaxRecordData || json.Unmarshal(r.Data, into) != nil || *stored != format) {
		return fmt.Errorf("%w: record %s is damaged, or of a newer version", backend.ErrNotSupported, r.Key)
	}
	return nil
}

func decodeServer(r backend.Record) (s Server, err error) {
	var stored serverRecord
	if err = decode(r, &stored, &stored.Format); err != nil {
		return s, err
	}
	s = (Server{Role: stored.Role, Address: stored.Address, Site: stored.Site, Refusal: stored.Refusal, SilentSince: stored.SilentSince, Skew: stored.Skew})
	if len(stored.Certificate) > 0 {
		s.Certificate, err = x509.ParseCertificate(stored.Certificate)
	}
	return s, err
}

// StoreServer writes the record of a server, unless it is unchanged.
func StoreServer(ctx context.Context, store backend.RecordStore, id string, s Server) error {
	stored := serverRecord{Format: format, Role: s.Role, Address: s.Address, Site: s.Site, Refusal: s.Refusal, SilentSince: s.SilentSince, Skew: s.Skew}
	if s.Certificate != nil {
		stored.Certificate = s.Certificate.Raw
	}
	_, err := records.Edit(ctx, store, serverPrefix+id, backend.ErrBusy, func(backend.Record) ([]byte, error) { return json.Marshal(stored) })
	return err
}

// ForgetServer deletes the record of a server that has left the cluster.
func ForgetServer(ctx context.Context, store backend.RecordStore, id string) error {
	return deleteRecord(ctx, store, serverPrefix+id)
}

func deleteRecord(ctx context.Context, store backend.RecordStore, key string) error {
	r, err := store.Record(ctx, key)
	if err == nil {
		err = store.DeleteRecord(ctx, key, r.Version)
	}
	if errors.Is(err, backend.ErrNotFound) {
		return nil
	}
	return err
}

// RecordsReader has a copy of the Records, and reads only what has changed. Its methods may be called concurrently.
type RecordsReader struct {
	follower *records.Follower

	mu   sync.Mutex // guards last
	last Records
}

// NewRecordsReader reads nothing before Read.
func NewRecordsReader(store backend.RecordStore) *RecordsReader {
	r := new(RecordsReader)
	r.follower = records.Follow(records.FeedOf(store), recordsPrefix, r.apply)
	return r
}

// apply leaves out records that it cannot read. Their problems are then shown without a site, or unmuted.
func (r *RecordsReader) apply(changed []backend.Record) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.last = r.last.With(nil) // readers keep the old map
	for _, record := range changed {
		if id, isServer := strings.CutPrefix(record.Key, serverPrefix); record.Key == mutesKey {
			r.last.Mutes, _ = decodeMutes(record)
		} else if s, err := decodeServer(record); isServer && err == nil && record.Version != 0 {
			r.last.Servers[id] = s
		} else {
			delete(r.last.Servers, id)
		}
	}
}

// Read returns the present records. With an error, it returns the last ones that it has read.
func (r *RecordsReader) Read(ctx context.Context) (Records, error) {
	err := r.follower.Refresh(ctx)
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.last, err
}
