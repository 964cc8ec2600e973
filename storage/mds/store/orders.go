package store

import "github.com/opencurve/curve-nbd/backend"

const ordersVersion = 1

// Orders are the operators' settings for the chunkservers as a whole. Times are nanoseconds since 1970.
type Orders struct {
	Speed backend.Speed `json:"speed,omitempty"`
	// LostAt is when an operator confirmed that the chunkservers which were silent then will not return.
	LostAt int64 `json:"lost_at,omitempty"`
	// Maintained has the end of each chunkserver's maintenance.
	Maintained map[backend.ServerID]int64 `json:"maintained,omitempty"`
}

// GetOrders returns the orders. There are none at first.
func GetOrders(tx Txn) (o Orders, err error) {
	return getJSON[Orders](tx, keyOrders, ordersVersion, "orders")
}

// PutOrders stores the orders. It returns ErrInvalid if they are too large.
func PutOrders(tx Txn, o Orders) error {
	return putJSON(tx, []byte(keyOrders), ordersVersion, o)
}
