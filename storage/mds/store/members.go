package store

import (
	"encoding/binary"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

const memberVersion = 1

// Member is a member of the raft group that keeps the metadata, or one that is about to join it.
type Member struct {
	ID backend.ServerID `json:"id"`
	// UUID is the identity of its data directory: another directory is another member.
	UUID string `json:"uuid"`
}

func memberKey(id backend.ServerID) []byte {
	return binary.BigEndian.AppendUint32([]byte{keyMember}, uint32(id))
}

// Members returns all members, by id.
func Members(tx Txn) (members []Member, err error) {
	return scanAll(tx, []byte{keyMember}, func(value []byte) (m Member, err error) {
		if err = decodeJSON(value, memberVersion, maxTopologyRecord, "member", &m); err == nil && (m.ID == 0 || m.UUID == "") {
			err = fmt.Errorf("%w: member %d, uuid %q", errDamaged, m.ID, m.UUID)
		}
		return m, err
	})
}

// AddMember stores a new member and returns it with its id, which no other ever gets.
func AddMember(tx Txn, uuid string) (Member, error) {
	if uuid == "" || len(uuid) > maxUUIDSize || !printable(uuid) {
		return Member{}, fmt.Errorf("%w: uuid %.80q of an MDS", backend.ErrInvalid, uuid)
	}
	id, err := MemberIDs.Take(tx, 1)
	if err != nil {
		return Member{}, err
	}
	m := Member{ID: backend.ServerID(id), UUID: uuid}
	return m, putJSON(tx, memberKey(m.ID), memberVersion, m)
}

// RemoveMember forgets a member.
func RemoveMember(tx Txn, id backend.ServerID) error { return tx.Delete(memberKey(id)) }
