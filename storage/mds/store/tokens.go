package store

func tokenKey(id string) []byte { return append([]byte{keyToken}, id...) }

// GetTokenUse returns the hash of the key for which a token was used, nil if it was not.
func GetTokenUse(tx Txn, id string) ([]byte, error) { return tx.Get(tokenKey(id)) }

// PutTokenUse stores the use of a token permanently. There is only one entry for each machine that has ever joined.
func PutTokenUse(tx Txn, id string, key []byte) error { return tx.Put(tokenKey(id), key) }
