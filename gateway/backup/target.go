package backup

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/backup/objects"
	"github.com/opencurve/curve-nbd/gateway/backup/repository"
	"github.com/opencurve/curve-nbd/storage/storekey"
)

const (
	targetPrefix  = "backup/target/"
	maxTargetName = 64
	nameLetters   = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-"
)

// directoryTimeout leaves a disk time to spin up.
const directoryTimeout = 25 * time.Second

// Target is a backup place. If it has only a Name, it refers to the one that AddTarget has stored under that name.
// That name, like a URL, may end in objects.AsOfMark and a time.
type Target struct {
	Name string `json:"name,omitempty"`
	objects.Location
	// Key is empty without encryption.
	Key storekey.Bytes `json:"key,omitempty"`
	// NoEncryption lets a new backup place on S3 be without a key.
	NoEncryption bool `json:"-"`
	// Plaintext lets a place without a key have backups of encrypted volumes.
	Plaintext bool `json:"plaintext,omitempty"`
	// Retention is what AddTarget has found.
	Retention objects.Retention `json:"retention,omitempty"`
}

// open opens the repository of a backup place. If ctx names a caller, its calls are watched for hangs.
func (t Target) open(ctx context.Context, create bool) (*repository.Repository, error) {
	if slices.ContainsFunc([]string{string(t.Key), t.AccessKey, t.SecretKey, t.SessionToken}, storekey.IsSealed) {
		return nil, storekey.Missing("the secrets of "+t.URL, "give the credentials and the --key-file again, for a target with `backup target add`")
	}
	store, err := objects.Open(t.Location)
	if err != nil {
		return nil, err
	}
	open := t.openIn
	if by, watched := ctx.Value(callerKey{}).(caller); watched {
		open = func(ctx context.Context, store objects.Store, create bool) (*repository.Repository, error) {
			return by.open(ctx, t, store, create)
		}
	}
	repo, err := open(ctx, store, create)
	if err != nil {
		store.Close()
	}
	return repo, err
}

func (t Target) openIn(ctx context.Context, store objects.Store, create bool) (*repository.Repository, error) {
	if t.IsDir() { // before the command gives up on the gateway
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, directoryTimeout, fmt.Errorf("%w: the file system of %s does not answer: check its mount", backend.ErrUnreachable, t.URL))
		defer cancel()
	}
	needsKey := create && !t.IsDir() && len(t.Key) == 0 && !t.NoEncryption
	repo, err := repository.Open(ctx, store, t.Key, create && !needsKey)
	if needsKey && errors.Is(err, repository.ErrEmpty) {
		return nil, fmt.Errorf("%w: %s is a new place, and whoever has the bucket could read its backups: make a key with `openssl rand -hex 32 >backup.key`, "+
			"keep a copy at another site, and give --key-file backup.key; or give --no-encryption", backend.ErrInvalid, t.URL)
	}
	if strings.Contains(t.Name, tenantMark) && errors.Is(err, repository.ErrEmpty) {
		err = fmt.Errorf("%w: if the tenant has this target, an admin must mount its disk, or repeat `backup target add` to begin anew", err)
	}
	return repo, err
}

// reach opens the repository of a target. If t has only a name, it is first filled in from the stored target. No
// repository is created for a stored target, because its disk may just not be mounted.
func (s *Service) reach(ctx context.Context, t *Target, create bool) (_ *repository.Repository, err error) {
	if t.URL == "" {
		when := asOf(t.Name)
		if *t, err = namedTarget(ctx, s.meta, strings.TrimSuffix(t.Name, when)); err != nil {
			return nil, err
		}
		if when != "" && t.IsDir() {
			return nil, fmt.Errorf("%w: backup target %s is a directory, which keeps no old versions: leave --as-of out", backend.ErrInvalid, t.Name)
		}
		t.URL, create = t.URL+when, false
	}
	if create && len(t.Key) == 0 { // never create a plain repository at the location of an encrypted target
		known, err := s.Targets(ctx)
		if err != nil {
			return nil, err
		}
		create = !slices.ContainsFunc(known, func(other api.BackupTarget) bool { return other.Encrypted && t.isAt(other) })
	}
	repo, err := s.open(ctx, *t, create)
	return repo, t.orEarlier(ctx, err)
}

// checkTarget refuses a volume or snapshot if a place would show it to another tenant, or would have its encrypted data
// in the clear.
func (s *Service) checkTarget(ctx context.Context, t Target, v backend.VolumeInfo) (err error) {
	if _, tenant, isPart := strings.Cut(t.Name, tenantMark); isPart && tenant != backend.TopDirectory(v.Name) {
		return fmt.Errorf("%w: the tenant can read all of %.100q, so that takes only volumes below its directory", backend.ErrInvalid, t.Name)
	}
	if !v.Encrypted() || t.Plaintext {
		return nil
	}
	if t.URL == "" {
		t, err = namedTarget(ctx, s.meta, t.Name)
	}
	if err != nil || len(t.Key) > 0 || t.Plaintext {
		return err
	}
	if backend.CallingTenant(ctx) != "" {
		return fmt.Errorf("%w: %s is encrypted, but your backup target is not: ask an admin for one with a key", backend.ErrInvalid, v.Name)
	}
	return fmt.Errorf("%w: %s is encrypted, but its backups in %s would not be: use a new place with --key-file, or give --plaintext to `backup create` or `backup target add`",
		backend.ErrInvalid, v.Name, t.URL)
}

// CheckSchedule refuses a schedule whose every backup would be refused, because its target has no key. It leaves other errors
// to the scheduler.
func (s *Service) CheckSchedule(ctx context.Context, volume, target string) error {
	v, err := backend.VolumeInfo{Name: volume}, error(nil)
	if !strings.HasSuffix(volume, "/") {
		v, err = s.gw.Volume(ctx, volume)
	}
	if err != nil || target == "" {
		return nil
	}
	return s.checkTarget(ctx, Target{Name: target}, v)
}

func (t Target) isAt(other api.BackupTarget) bool {
	return other.Endpoint == t.Endpoint && path.Clean(other.URL) == path.Clean(t.URL)
}

func checkTargetName(name string) error {
	if name == "" || len(name) > maxTargetName || strings.Trim(name, nameLetters) != "" {
		return fmt.Errorf("%w: the name of a backup target has 1 to %d letters, digits, '_' and '-': `backup target add` makes one", backend.ErrInvalid, maxTargetName)
	}
	return nil
}

func decodeTarget(r backend.Record) (t Target, err error) {
	if len(r.Data) > backend.MaxRecordData || json.Unmarshal(r.Data, &t) != nil || targetPrefix+t.Name != r.Key || t.URL == "" {
		return Target{}, fmt.Errorf("%w: record %s is damaged: remove the target, and add it again", backend.ErrChecksum, r.Key)
	}
	return t, nil
}

// namedTarget returns the target of a name, which may be TARGET:TENANT.
func namedTarget(ctx context.Context, meta backend.Meta, name string) (Target, error) {
	stored, tenant, isPart := strings.Cut(name, tenantMark)
	t, _, err := storedTarget(ctx, meta, stored)
	if err != nil || !isPart {
		return t, err
	}
	return t.part(tenant), backend.CheckTenantName(tenant)
}

func storedTarget(ctx context.Context, meta backend.Meta, name string) (t Target, version uint64, err error) {
	if err := checkTargetName(name); err != nil {
		return t, 0, err
	}
	r, err := meta.Record(ctx, targetPrefix+name)
	if errors.Is(err, backend.ErrNotFound) {
		err = fmt.Errorf("%w: no backup target %q: `backup target list` shows them, and a directory is written ./%[2]s", backend.ErrNotFound, name)
	}
	if err == nil {
		t, err = decodeTarget(r)
	}
	return t, r.Version, err
}

// AddTarget checks a target, makes its repository if there is none, and stores it for all gateways. For the same name
// and URL it replaces the credentials, and keeps the settings that t leaves empty. It returns ErrExists if the name has
// another URL, or the URL another name.
func (s *Service) AddTarget(ctx context.Context, t Target) error {
	old, version, err := storedTarget(ctx, s.meta, t.Name)
	if err == nil && old.URL != t.URL {
		return fmt.Errorf("%w: backup target %s is %s: remove it first", backend.ErrExists, t.Name, old.URL)
	}
	if err != nil && !errors.Is(err, backend.ErrNotFound) {
		return err
	}
	if len(old.Key) > 0 && t.NoEncryption {
		return fmt.Errorf("%w: backup target %s is encrypted: leave --no-encryption out, or remove the target first", backend.ErrInvalid, t.Name)
	}
	if len(old.Key) > 0 && len(t.Key) > 0 && !storekey.IsSealed(old.Key) && !bytes.Equal(old.Key, t.Key) {
		return fmt.Errorf("%w: wrong key: backup target %s has another one: leave --key-file out to keep it, or remove the target first", backend.ErrDenied, t.Name)
	}
	keepsKey := len(old.Key) > 0 && len(t.Key) == 0
	t.completeFrom(old)
	known, err := s.Targets(ctx)
	if err != nil {
		return err
	}
	for _, other := range known { // their schedules would remove each other's backups
		if other.Name != t.Name && t.isAt(other) {
			return fmt.Errorf("%w: %s is the backup target %s: use that, or another place; one schedule can have several --keep rules", backend.ErrExists, t.URL, other.Name)
		}
	}
	// A server may get a new address, but a stray AWS_ENDPOINT_URL must not move a target away from its backups.
	moves := old.URL != "" && old.Endpoint != t.Endpoint
	t.NoEncryption = t.NoEncryption || old.URL != "" // the choice was made when it was added
	repo, err := t.open(ctx, !keepsKey && !moves)
	if err == nil {
		defer repo.Close()
		if moves {
			err = hasBackups(ctx, repo)
		}
	}
	switch {
	case !errors.Is(err, backend.ErrNotFound):
	case moves:
		err = fmt.Errorf("%w: backup target %s is at %s, not at %s: check --endpoint and $AWS_ENDPOINT_URL, or remove the target first",
			err, t.Name, cmp.Or(old.Endpoint, "Amazon"), t.Endpoint)
	case keepsKey:
		err = fmt.Errorf("%w: mount its disk, or give --key-file to begin anew there", err)
	}
	if err != nil {
		return err
	}
	if err := repo.CheckLifecycle(ctx); err != nil {
		return err
	}
	t.Retention = repo.Retention(ctx)
	data, err := json.Marshal(t)
	if err == nil {
		_, err = s.meta.PutRecord(ctx, targetPrefix+t.Name, data, version)
	}
	return err
}

// hasBackups returns ErrNotFound for a repository that is empty.
func hasBackups(ctx context.Context, repo *repository.Repository) error {
	backups, err := repo.List(ctx)
	if err == nil && len(backups) == 0 {
		err = fmt.Errorf("%w: the repository there has no backups", backend.ErrNotFound)
	}
	return err
}

// completeFrom takes from the stored target what t does not say. A backup must not become plain, or go to
// Amazon, because a flag was left out.
func (t *Target) completeFrom(old Target) {
	if len(t.Key) == 0 {
		t.Key = old.Key
	}
	t.Plaintext = t.Plaintext || old.Plaintext
	t.Endpoint = cmp.Or(t.Endpoint, old.Endpoint)
	if t.Endpoint == old.Endpoint {
		t.Region = cmp.Or(t.Region, old.Region)
		t.Addressing = cmp.Or(t.Addressing, old.Addressing)
		t.Authorities = cmp.Or(t.Authorities, old.Authorities)
		t.DualStack = t.DualStack || old.DualStack
	}
}

// RemoveTarget forgets a target with its secrets. The backups stay. An unknown name is ErrNotFound.
func (s *Service) RemoveTarget(ctx context.Context, name string) error {
	_, version, err := storedTarget(ctx, s.meta, name)
	if version == 0 {
		return err
	}
	return s.meta.DeleteRecord(ctx, targetPrefix+name, version)
}

// Targets lists the stored targets by name. A tenant sees only its own, without its location.
func (s *Service) Targets(ctx context.Context) ([]api.BackupTarget, error) {
	tenant := backend.RemoteCallerOf(ctx).Tenant
	records, err := s.meta.Records(ctx, targetPrefix)
	list := []api.BackupTarget{}
	for _, r := range records {
		t, err := decodeTarget(r)
		if err != nil {
			return nil, err
		}
		if tenant.Name != "" {
			t.Location = objects.Location{}
		}
		if tenant.Name == "" || tenant.BackupTo == t.Name {
			list = append(list, api.BackupTarget{Name: t.Name, URL: t.URL, Endpoint: t.Endpoint, Encrypted: len(t.Key) > 0, Retention: string(t.Retention)})
		}
	}
	return list, err
}

// IsLocal implements schedule.Backups.
func (s *Service) IsLocal(ctx context.Context, name string) (bool, error) {
	t, err := namedTarget(ctx, s.meta, name)
	return t.IsDir(), err
}
