package store

const clusterVersionFormat = 1

// ClusterVersion returns the lowest version of all chunkservers, 0 if none was stored.
func ClusterVersion(tx Txn) (version uint32, err error) {
	b, err := tx.Get([]byte(keyVersion))
	if err != nil || b == nil {
		return 0, err
	}
	err = decodeJSON(b, clusterVersionFormat, maxTopologyRecord, "cluster version", &version)
	return version, err
}

// PutClusterVersion stores the cluster version.
func PutClusterVersion(tx Txn, version uint32) error {
	b, err := encodeJSON(clusterVersionFormat, version)
	if err != nil {
		return err
	}
	return tx.Put([]byte(keyVersion), b)
}
