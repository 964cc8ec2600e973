package registry

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/nqn"
	"github.com/opencurve/curve-nbd/internal/strictjson"
	"github.com/opencurve/curve-nbd/iscsi"
	"github.com/opencurve/curve-nbd/storage/storekey"
)

// Keys of the records.
const (
	targetPrefix = "iscsi/target/"
	// Subsystems share the prefix that gateways watch. Releases without NVMe ignore them.
	subsystemPrefix = "iscsi/nvme-subsystem/"
	discoveryKey    = "iscsi/discovery"
	keyPrefix       = "iscsi/"
)

// storedFormat is the newest version of the format. Records of later versions are refused, because an unknown field may
// be a restriction.
const storedFormat = 3

// formatOf returns the oldest format that can represent these users and units. Format 2 adds the initiators of users,
// and format 3 adds SingleID.
func formatOf(users []Credential, units ...Unit) int {
	if slices.ContainsFunc(units, func(u Unit) bool { return u.SingleID }) {
		return 3
	}
	if slices.ContainsFunc(users, func(c Credential) bool { return c.Initiator != "" }) {
		return 2
	}
	return 1
}

// storedTarget is a Target as its record has it.
type storedTarget struct {
	Format    int                `json:"format"`
	Name      string             `json:"name"`
	Alias     string             `json:"alias,omitempty"`
	Units     []storedUnit       `json:"units"`
	Access    []storedAccess     `json:"access"`
	Users     []storedCredential `json:"users"`
	Mutual    *storedCredential  `json:"mutual,omitempty"`
	CreatedAt int64              `json:"created_at"` // unix time in nanoseconds
	Retired   []retiredUnit      `json:"retired,omitempty"`
}

type storedUnit struct {
	Number   int              `json:"number"`
	Volume   string           `json:"volume"`
	ID       backend.VolumeID `json:"volume_id"`
	ReadOnly bool             `json:"read_only,omitempty"`
	// Removable and PhysicalBlock are missing in older records. PhysicalBlock is left out if
	// it is the default.
	Removable     bool  `json:"removable,omitempty"`
	PhysicalBlock int64 `json:"physical_block,omitempty"`
	// LogicalBlock is in the records for CurveBS, and otherwise only if it differs from that of the volume.
	LogicalBlock int64 `json:"logical_block,omitempty"`
	SingleID     bool  `json:"single_id,omitempty"`
}

// storedAccess is an Access in a record. Units is null for all units, and [] for none.
type storedAccess struct {
	Initiator string `json:"initiator"`
	Units     []int  `json:"units"`
}

// storedCredential has the secret in base64: any bytes may be in it.
type storedCredential struct {
	Name      string         `json:"name"`
	Secret    storekey.Bytes `json:"secret"`
	Initiator string         `json:"initiator,omitempty"`
}

// storedDiscovery is a Login as its record has it.
type storedDiscovery struct {
	Format int                `json:"format"`
	Users  []storedCredential `json:"users"`
	Mutual *storedCredential  `json:"mutual,omitempty"`
}

// encode also checks the target, as decode would refuse an invalid one.
func (t *Target) encode() ([]byte, error) {
	if err := t.check(); err != nil {
		return nil, err
	}
	s := storedTarget{
		Format: formatOf(t.Users, t.Units...), Name: t.Name, Alias: t.Alias, CreatedAt: t.CreatedAt.UnixNano(),
		Units: make([]storedUnit, len(t.Units)), Access: make([]storedAccess, len(t.Access)),
		Users: storeUsers(t.Users), Mutual: storeMutual(t.Mutual), Retired: t.retired,
	}
	for i, u := range t.Units {
		if u.PhysicalBlock == DefaultPhysicalBlock {
			u.PhysicalBlock = 0
		}
		s.Units[i] = storedUnit(u)
	}
	for i, a := range t.Access {
		s.Access[i] = storedAccess(a)
	}
	return encodeStored("target "+t.Name, s)
}

func decodeTarget(key string, data []byte) (*Target, error) {
	var s storedTarget
	if err := decodeStored(key, data, &s); err != nil {
		return nil, err
	}
	t := &Target{
		Name: s.Name, Alias: s.Alias, CreatedAt: time.Unix(0, s.CreatedAt).UTC(),
		Units: make([]Unit, len(s.Units)), Access: make([]Access, len(s.Access)),
		Users: loadUsers(s.Users), Mutual: loadMutual(s.Mutual), retired: s.Retired,
	}
	for i, u := range s.Units {
		u.PhysicalBlock = cmp.Or(u.PhysicalBlock, DefaultPhysicalBlock)
		t.Units[i] = Unit(u)
	}
	for i, a := range s.Access {
		t.Access[i] = Access(a)
	}
	err := t.check()
	if err == nil && targetKey(t.Name) != key {
		err = fmt.Errorf("it is of target %s", t.Name)
	}
	if err != nil {
		return nil, damaged(key, err)
	}
	return t, nil
}

func (l Login) encode() ([]byte, error) {
	if err := checkLogin(Discovery, l.Users, l.Mutual); err != nil {
		return nil, err
	}
	return encodeStored("discovery", storedDiscovery{Format: formatOf(l.Users), Users: storeUsers(l.Users), Mutual: storeMutual(l.Mutual)})
}

func decodeDiscovery(data []byte) (Login, error) {
	var s storedDiscovery
	if err := decodeStored(discoveryKey, data, &s); err != nil {
		return Login{}, err
	}
	l := Login{Users: loadUsers(s.Users), Mutual: loadMutual(s.Mutual)}
	if err := checkLogin(Discovery, l.Users, l.Mutual); err != nil {
		return Login{}, damaged(discoveryKey, err)
	}
	return l, nil
}

func storeUsers(users []Credential) []storedCredential {
	stored := make([]storedCredential, len(users))
	for i := range users {
		stored[i] = *storeMutual(&users[i])
	}
	return stored
}

func storeMutual(c *Credential) *storedCredential {
	if c == nil {
		return nil
	}
	return &storedCredential{Name: c.Name, Secret: c.Secret.RevealForStorage(), Initiator: c.Initiator}
}

func loadUsers(stored []storedCredential) []Credential {
	users := make([]Credential, len(stored))
	for i := range stored {
		users[i] = *loadMutual(&stored[i])
	}
	return users
}

func loadMutual(s *storedCredential) *Credential {
	if s == nil {
		return nil
	}
	return &Credential{Name: s.Name, Secret: iscsi.NewSecret(string(s.Secret)), Initiator: s.Initiator}
}

func encodeStored(what string, v any) ([]byte, error) {
	data, err := json.Marshal(v)
	if err != nil {
		// Without the text of the error, which may have a secret in it.
		return nil, fmt.Errorf("%w: %s cannot be encoded", backend.ErrInvalid, what)
	}
	if len(data) > backend.MaxRecordData {
		return nil, fmt.Errorf("%w: %s takes %d bytes: at most %d: have fewer units, initiators or users, or spread them over several targets",
			backend.ErrInvalid, what, len(data), backend.MaxRecordData)
	}
	return data, nil
}

// decodeStored decodes a record. It refuses unknown fields, and says if a newer program has
// written them.
func decodeStored(key string, data []byte, into any) error {
	var newer struct {
		Format int `json:"format"`
	}
	if len(data) > backend.MaxRecordData || json.Unmarshal(data, &newer) != nil {
		return damaged(key, errNotJSON)
	}
	switch {
	case newer.Format > storedFormat:
		return fmt.Errorf("%w: record %q has format %d, this program knows up to %d: use the newer program", backend.ErrNotSupported, key, newer.Format, storedFormat)
	case newer.Format < 1:
		return damaged(key, fmt.Errorf("format %d", newer.Format))
	}
	if err := strictjson.Decode(data, into); err != nil {
		return damaged(key, errNotJSON) // the decoder's error could quote a secret
	}
	return nil
}

var errNotJSON = errors.New("not the JSON it should be")

// damaged is the error for a record that cannot be decoded. It is not ErrInvalid, which would
// blame the caller.
func damaged(key string, err error) error {
	return fmt.Errorf("%w: record %q: %v", backend.ErrIO, key, err)
}

func targetKey(name string) string {
	if nqn.Is(name) {
		return subsystemPrefix + name
	}
	return targetPrefix + name
}

// Missing returns an error if the secret cannot be used, because its store key is missing.
func (c Credential) Missing() error {
	if !storekey.IsSealed(c.Secret.RevealForStorage()) {
		return nil
	}
	return storekey.Missing(fmt.Sprintf("the secret of user %q", c.Name), "repeat `chap set`")
}
