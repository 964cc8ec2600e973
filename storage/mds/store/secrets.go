package store

import (
	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/storekey"
)

const sealingFormat = 1

// Sealing says whether the metadata have only sealed secrets. Those of 0.5.0 do not.
type Sealing struct {
	// Begun says that all secrets are sealed, and that new ones will be.
	Begun bool `json:"begun"`
	// Wipe is a random text if the metadata may have had readable secrets. Each holder of the metadata then overwrites
	// their remains, and records this text locally. So a holder that was down does it when it returns.
	Wipe string `json:"wipe,omitempty"`
}

// GetSealing returns the zero value for metadata of 0.5.0.
func GetSealing(tx Txn) (Sealing, error) {
	return getJSON[Sealing](tx, keySealing, sealingFormat, "state of the secrets")
}

// PutSealing stores the state of the secrets.
func PutSealing(tx Txn, s Sealing) error { return putJSON(tx, []byte(keySealing), sealingFormat, s) }

// ScanSecrets calls fn for each record that may have secrets, as it is stored.
func ScanSecrets(tx Txn, fn func(backend.Record)) error {
	for _, prefix := range storekey.Prefixes() {
		err := ScanRecords(tx, prefix, "", 0, func(r backend.Record) bool {
			fn(r)
			return true
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// sealer is a Txn that has store keys.
type sealer interface{ StoreKeys() *storekey.Ring }

// sealIfBegun returns the data of a record as they are to be stored.
func sealIfBegun(tx Txn, r backend.Record) ([]byte, error) {
	sealing, err := GetSealing(tx)
	if err != nil || !sealing.Begun {
		return r.Data, err
	}
	var keys *storekey.Ring
	if s, ok := tx.(sealer); ok {
		keys = s.StoreKeys()
	}
	data, err := keys.Seal(r)
	if err != nil || len(data) == len(r.Data) {
		return data, err
	}
	return data, claimForSecrets(tx)
}

// claimForSecrets keeps an MDS of 0.5.0 from leading a group that has a sealed secret.
func claimForSecrets(tx Txn) error {
	layout, err := tx.Get([]byte(keyFormat))
	if err != nil || len(layout) != 1 || layout[0] == layoutCluster || !isOfCluster(layout[0]) {
		return err
	}
	return raiseLayout(tx, layoutSealed)
}

// HasSealedSecrets reports whether the metadata of a group have ever had a sealed secret, a lock or a tenant.
func HasSealedSecrets(tx Txn) (bool, error) { return hasLayout(tx, layoutSealed) }
