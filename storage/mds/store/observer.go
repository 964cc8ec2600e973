package store

// observer is a Txn that is told what the functions of this package change in it.
type observer interface {
	// RecordChanged comes after the change has taken its number from RecordVersions.
	RecordChanged(key string)
	SnapshotChanged(*Snapshot)
	VolumeChanged(*Volume)
	// BinChanged is for a volume that enters or leaves the recycle bin.
	BinChanged(*Volume)
}

// notify calls a method of tx if it is an observer.
func notify[T any](tx Txn, method func(observer, T), changed T) {
	if o, ok := tx.(observer); ok {
		method(o, changed)
	}
}
