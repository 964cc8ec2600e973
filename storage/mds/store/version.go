package store

const clusterVersionFormat = 1

// ClusterVersion returns the lowest version of all chunkservers, 0 if none was stored.
func ClusterVersion(tx Txn) (version uint32, err error) {
	return getJSON[uint32](tx, keyVersion, clusterVersionFormat, "cluster version")
}

// PutClusterVersion stores the cluster version.
func PutClusterVersion(tx Txn, version uint32) error {
	return putJSON(tx, []byte(keyVersion), clusterVersionFormat, version)
}
