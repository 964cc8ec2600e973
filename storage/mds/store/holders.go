package store

import (
	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/machine"
)

// copyHolders is how many chunkservers keep a copy of the metadata. Losing that many disks, in addition to those of all
// MDS, loses volumes anyway.
const copyHolders = 5

// CopyHolders returns the chunkservers that should keep a copy of the metadata, in as many zones and on as many
// machines as possible. It distinguishes machines by their addresses, because their identities are not stored.
func CopyHolders(servers []Server) []backend.ServerID {
	var holders, otherMachine, more []backend.ServerID
	zones, hosts := map[string]bool{}, map[string]bool{}
	for _, s := range servers {
		host := machine.Host(s.Address)
		switch {
		case s.Retiring, s.Forgotten:
			continue
		case hosts[host] && host != "":
			more = append(more, s.ID)
			continue
		case zones[s.Zone]:
			otherMachine = append(otherMachine, s.ID)
		default:
			holders = append(holders, s.ID)
		}
		zones[s.Zone], hosts[host] = true, true
	}
	holders = append(append(holders, otherMachine...), more...)
	return holders[:min(len(holders), copyHolders)]
}

// CountVolumes returns how many volumes there are, without those whose chunks are being deleted.
func CountVolumes(tx Txn) (n int64, err error) {
	err = tx.Scan([]byte{keyVolume}, nil, func(_, value []byte) (bool, error) {
		v, err := decodeVolume(value)
		if err == nil && v.State != VolumePurging {
			n++
		}
		return true, err
	})
	return n, err
}
