package mds

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/storage/storekey"
)

const (
	// reviewSecretsEvery is how often the key's file is read, and sealing is tried while it waits.
	reviewSecretsEvery = 2 * time.Second
	// sealBytes is about how many bytes of records one transaction seals.
	sealBytes = 512 << 10
	// maxLostNamed bounds the records that a problem names.
	maxLostNamed = 8
)

// SecretOptions say how an MDS seals the secrets in records. The zero value seals none, and opens none.
type SecretOptions struct {
	Keys *storekey.Ring
	// Share sends the keys to all other MDS. It returns an error if one of them may lack a key. It is nil on one
	// machine.
	Share func(context.Context) error
	// Lost is called after each review with the problem of a missing key, or with the zero Problem.
	Lost func(problem.Problem)
	// ReadOnly leaves readable secrets as they are.
	ReadOnly bool
}

// secretKeeper seals the readable secrets that 0.5.0 has stored, also after a downgrade, and finds those that no key
// opens. Only the goroutine of run uses the fields.
//
// Sealing begins when every MDS has stored the key and all chunkservers are upgraded. The transaction that ends it asks
// each holder of the metadata to overwrite the old values (store.Sealing.Wipe). A secret that no key opens reaches the
// gateway sealed. It survives changes of its record, and works again when the key is back.
type secretKeeper struct {
	SecretOptions
	m *MDS
	// found is the result of the last scan, and keys the number of keys at that time.
	found secretScan
	keys  int
	// unusable says what was wrong with the file of the keys in the last review.
	unusable error
}

type secretScan struct {
	// readable says that some secret is not sealed. lost names the records with a secret that no key opens.
	readable bool
	lost     []string
	// closed names the encrypted volumes that no key opens.
	closed []string
}

func (s secretScan) lacksKey() bool { return len(s.lost)+len(s.closed) > 0 }

// sealFromStart turns sealing on at once if the metadata have never had a record, and know no other server.
func sealFromStart(tx store.Txn) error {
	sealing, err := store.GetSealing(tx)
	if err != nil || sealing.Begun {
		return err
	}
	records, err := store.RecordVersions.Last(tx)
	members, membersErr := store.Members(tx)
	servers, serversErr := store.Servers(tx)
	if err = cmp.Or(err, membersErr, serversErr); err != nil || records > 0 || len(members) > 1 || len(servers) > 0 {
		return err
	}
	return store.PutSealing(tx, store.Sealing{Begun: true})
}

func (k *secretKeeper) run(ctx context.Context) {
	k.keys = -1
	for range waits.NowAndTicks(ctx, reviewSecretsEvery) {
		var warnings []string
		err := k.review(ctx)
		if err != nil && ctx.Err() == nil {
			warnings = []string{err.Error()}
		}
		k.m.secretWarnings.Store(&warnings)
		if k.Lost != nil && ctx.Err() == nil {
			k.Lost(k.problem(ctx, err))
		}
	}
}

// review shares the keys and seals readable secrets. It returns the reason why the secrets are not safe yet, if there
// is one.
func (k *secretKeeper) review(ctx context.Context) error {
	sealing, err := store.Read(ctx, k.m.db, store.GetSealing)
	if err != nil {
		return err
	}
	unshared := k.shareKeys(ctx, k.Keys.Refresh)
	if keys := k.Keys.Len(); keys != k.keys || !sealing.Begun || k.found.readable || k.found.lacksKey() {
		if err := k.scan(ctx); err != nil {
			return err
		}
		k.keys = keys
	}
	// A cluster makes its key before the first secret needs it, so that every MDS has it by then. A lost key may come back.
	if k.Share != nil && k.Keys.Len() == 0 && !k.found.lacksKey() {
		unshared = k.shareKeys(ctx, k.Keys.Ensure)
	}
	switch {
	case k.ReadOnly:
		return nil
	case !sealing.Begun || k.found.readable:
	case k.Share == nil && k.Keys.Len() == 0, errors.Is(unshared, backend.ErrUnreachable): // an MDS that is down is reported as a problem already
		return nil
	default:
		return unshared
	}
	if k.Share != nil || k.found.readable {
		err = unshared
	}
	if err == nil && k.Share != nil && k.m.ClusterVersion() < version.Release6 {
		err = errors.New("a chunkserver runs 0.5.0, or has not reported since its upgrade: `curve-nbd cluster status` names it")
	}
	if err == nil {
		err = k.sealAll(ctx)
	}
	if err != nil && k.found.readable {
		return fmt.Errorf("secrets stay readable in the metadata, because %w", err)
	}
	return nil
}

// shareKeys reads the key file by calling read, and shares the keys. It returns an error if a key may be missing here
// or at another MDS.
func (k *secretKeeper) shareKeys(ctx context.Context, read func() error) error {
	k.unusable = read()
	if k.Share == nil {
		return k.unusable
	}
	if k.unusable != nil {
		k.unusable = fmt.Errorf("the MDS that leads cannot use %w", k.unusable)
	}
	return cmp.Or(k.unusable, k.Share(ctx))
}

func (k *secretKeeper) scan(ctx context.Context) error {
	var found secretScan
	err := k.m.db.View(ctx, func(tx store.Txn) error {
		status, err := store.KeyStatus(tx, k.Keys)
		if err != nil {
			return err
		}
		found.closed = status.Closed
		if status.Key != "" && k.Keys.Check(status.Key) != nil {
			found.lost = append(found.lost, "new encrypted volumes")
		}
		return store.ScanSecrets(tx, func(r backend.Record) {
			readable, _ := storekey.Count(r)
			found.readable = found.readable || readable > 0
			if _, sealed := storekey.Count(k.Keys.Unseal(r)); sealed > 0 {
				found.lost = append(found.lost, subjectOf(tx, r))
			}
		})
	})
	if err == nil && len(found.lost) < len(k.found.lost) {
		// Take a version, so that gateways list the records again and get the secrets that a new key opens.
		err = k.m.db.Update(ctx, func(tx store.Txn) error {
			_, err := store.RecordVersions.Take(tx, 1)
			return err
		})
	}
	if err == nil {
		k.found = found
	}
	return err
}

// subjectOf returns the key of a record, or a description if the key has only an id.
func subjectOf(tx store.Txn, r backend.Record) string {
	if mirror, err := pairing.Decode(r); err == nil {
		return "the mirror of " + mirror.Members[0].Name
	}
	id, _ := strconv.ParseUint(path.Base(r.Key), 10, 64)
	if v, err := store.GetVolume(tx, backend.VolumeID(id)); err == nil && r.Key == backend.BackupRecord(v.ID) {
		return "the lazy restore of " + v.Name
	}
	return r.Key
}

// sealAll seals the readable secrets. Their records keep their versions, since readers see no change.
func (k *secretKeeper) sealAll(ctx context.Context) (err error) {
	for begun := false; err == nil && !begun; {
		err = k.m.db.Update(ctx, func(tx store.Txn) (err error) {
			begun, err = k.sealSome(tx)
			return err
		})
	}
	if err == nil {
		k.m.log.Info("the secrets in the metadata are sealed", "store_key", k.Keys.Path())
	}
	return err
}

// sealSome seals as many records as fit into one transaction. When none is left, it turns sealing on for all later
// records.
func (k *secretKeeper) sealSome(tx store.Txn) (begun bool, _ error) {
	var batch []backend.Record
	size := 0
	err := store.ScanSecrets(tx, func(r backend.Record) {
		if readable, _ := storekey.Count(r); readable > 0 && size < sealBytes {
			batch = append(batch, r)
			size += len(r.Data)
		}
	})
	if err != nil {
		return false, err
	}
	for _, old := range batch {
		next := old
		next.Data, err = k.Keys.Seal(old)
		if err == nil {
			err = store.ResealRecord(tx, old, next)
		}
		if err != nil {
			return false, err
		}
	}
	if size >= sealBytes {
		return false, nil
	}
	return true, store.PutSealing(tx, store.Sealing{Begun: true, Wipe: rand.Text()})
}

// problem returns the zero Problem if all secrets can be used, whichever MDS leads. reviewed is the error of the last review.
func (k *secretKeeper) problem(ctx context.Context, reviewed error) problem.Problem {
	lost := k.found.lost
	if !k.found.lacksKey() && errors.Is(reviewed, backend.ErrNotSupported) {
		if sealed, _ := store.Read(ctx, k.m.db, store.HasSealedSecrets); sealed {
			return problem.New(problem.StoreKeyMissing, problem.Subject{}, "%v", reviewed).
				Explained("that MDS ends when it is elected, so the cluster may not survive the loss of another one", "upgrade it")
		}
	}
	if !k.found.lacksKey() {
		return problem.Problem{}
	}
	why := k.Keys.Path() + " is missing or damaged, or has another store key"
	if k.unusable != nil {
		why = k.unusable.Error()
	}
	if closed := k.found.closed; len(closed) > 0 {
		return problem.New(problem.VolumeKeyMissing, problem.Subject{}, "no key opens the encrypted volumes %s: %s", someOf(closed), why).
			Explained("they cannot be opened, and their data is unharmed", "append the file of `curve-nbd key export` to "+k.Keys.Path()+", which needs no restart")
	}
	return problem.New(problem.StoreKeyMissing, problem.Subject{}, "no key opens the secrets of %s: %s", someOf(lost), why).
		Explained("no volume is lost, but logins, backups and mirrors that need these secrets fail",
			"append your copy of the key to the file, which needs no restart; or enter the secrets again with `curve-nbd chap set`, "+
				"`curve-nbd backup target add`, `curve-nbd backup restore --lazy` and `curve-nbd volume mirror set --to`, and run `curve-nbd key rotate FILE`")
}

// someOf lists the first of some names, and counts the rest.
func someOf(names []string) string {
	if len(names) > maxLostNamed {
		names = append(slices.Clone(names[:maxLostNamed]), fmt.Sprintf("%d more", len(names)-maxLostNamed))
	}
	return strings.Join(names, ", ")
}

// warningsOfSecrets says why secrets are readable, or why their key is at risk.
func (m *MDS) warningsOfSecrets() []string {
	return *cmp.Or(m.secretWarnings.Load(), new([]string))
}
