package target

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/iscsi/scsi"
)

// reservations returns the store of a unit's persistent reservations: a record of the metadata,
// which all gateways that serve the volume share.
func (s *Server) reservations(key unitKey) scsi.ReservationStore {
	if !s.keepsReservations(key) {
		return scsi.NewMemoryStore()
	}
	return &recordStore{records: s.opts.Records, key: fmt.Sprint(reservationPrefix, uint64(key.volume))}
}

// keepsReservations reports whether a unit's reservations are stored in a record. Those of a read-only unit affect no
// other gateway, and stay in memory.
func (s *Server) keepsReservations(key unitKey) bool { return s.opts.Records != nil && !key.readOnly }

// The key of a record is a prefix followed by the volume's id. One record has the reservations, and the other says which
// version of them is enforced (enforce.go).
const (
	recordPrefix      = "iscsi-pr"
	reservationPrefix = recordPrefix + "/"
	enforcedPrefix    = recordPrefix + "-enforced/"
)

// volumeOfRecord returns the volume of a record with such a key.
func volumeOfRecord(key string) (backend.VolumeID, bool) {
	for _, prefix := range []string{reservationPrefix, enforcedPrefix} {
		if number, ok := strings.CutPrefix(key, prefix); ok {
			id, err := strconv.ParseUint(number, 10, 64)
			return backend.VolumeID(id), err == nil
		}
	}
	return 0, false
}

// sweepEvery is how often records of purged volumes are deleted.
const sweepEvery = time.Hour

// sweepReservations deletes records of purged volumes, until ctx ends.
func (s *Server) sweepReservations(ctx context.Context) {
	if s.opts.Records == nil {
		return
	}
	for range waits.NowAndTicks(ctx, sweepEvery) {
		if err := s.dropPurgedReservations(ctx); err != nil && ctx.Err() == nil {
			s.log.Debug("reservations of purged volumes cannot be deleted", "error", err)
		}
	}
}

// dropPurgedReservations deletes the records of purged volumes. A volume in the recycle bin keeps its records, because fenced
// initiators must stay fenced if it is recovered.
func (s *Server) dropPurgedReservations(ctx context.Context) error {
	// List the records first, so that a volume that is created meanwhile cannot lose its record.
	records, err := s.opts.Records.Records(ctx, recordPrefix)
	if err != nil || len(records) == 0 {
		return err
	}
	there, err := s.volumeIDs(ctx)
	if err != nil {
		return err
	}
	for _, r := range records {
		id, ok := volumeOfRecord(r.Key)
		if !ok || there[id] {
			continue
		}
		if err := s.opts.Records.DeleteRecord(ctx, r.Key, r.Version); err != nil && !errors.Is(err, backend.ErrConflict) {
			return err
		}
		s.log.Info("record of a removed volume deleted", "record", r.Key)
	}
	return nil
}

// volumeIDs returns the ids of all volumes and of those in the recycle bin. It lists both
// twice, as a volume may be moved from one list to the other meanwhile.
func (s *Server) volumeIDs(ctx context.Context) (map[backend.VolumeID]bool, error) {
	ids := make(map[backend.VolumeID]bool)
	for range 2 {
		volumes, err := s.gateway.Volumes(ctx, "")
		if err != nil {
			return nil, err
		}
		recycled, err := s.gateway.Recycled(ctx)
		if err != nil {
			return nil, err
		}
		for _, v := range append(volumes, recycled...) {
			ids[v.ID] = true
		}
	}
	return ids, nil
}

// listedKey is the context key for the set of the keys of all reservation records.
type listedKey struct{}

// withListing saves a login with many units one call to the metadata for each. It lists all reservation records once,
// and puts their keys into the context, so that Load can skip the units without one. Each unit loads its reservations
// again before it becomes active.
func (s *Server) withListing(ctx context.Context, units int) context.Context {
	const many = 32
	if s.opts.Records == nil || units < many+s.units.Count(func(*unit) bool { return true }) {
		return ctx
	}
	records, err := s.opts.Records.Records(ctx, reservationPrefix)
	if err != nil {
		return ctx
	}
	listed := map[string]bool{}
	for _, r := range records {
		listed[r.Key] = true
	}
	return context.WithValue(ctx, listedKey{}, listed)
}

// recordStore is a scsi.ReservationStore.
type recordStore struct {
	records Records
	key     string
}

// Load implements scsi.ReservationStore.
func (s *recordStore) Load(ctx context.Context) ([]byte, uint64, error) {
	if listed, has := ctx.Value(listedKey{}).(map[string]bool); has && !listed[s.key] {
		return nil, 0, nil
	}
	r, err := s.records.Record(ctx, s.key)
	if errors.Is(err, backend.ErrNotFound) {
		return nil, 0, nil
	}
	return r.Data, r.Version, err
}

// Swap implements scsi.ReservationStore.
func (s *recordStore) Swap(ctx context.Context, version uint64, state []byte) (uint64, error) {
	version, err := s.records.PutRecord(ctx, s.key, state, version)
	if errors.Is(err, backend.ErrConflict) {
		err = scsi.ErrReservationsChanged
	}
	return version, err
}

// Durable implements scsi.ReservationStore.
func (s *recordStore) Durable() bool { return true }
