package access

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/internal/strictjson"
)

// A rule must not pass to another volume that gets the same name. So each rule is bound to its volume's id, which is
// never reused. No command has to delete a rule with its volume, and it does not matter which gateway removes the
// volume or is down meanwhile. The rules of removed volumes stay in the list. A rollback on CurveBS makes a new id, and
// records.Successors leads from the old one to it.
//
// The ids are in a second record of each client, because gateways up to 0.5.0 also read and change the record of the
// rules, and refuse unknown fields in it.
//
// A change writes the rules first, and then the bindings. A rule without a binding is "loose". The first gateway that
// sees it binds it to the volume that has its name, or else to none.
const bindingPrefix = "nbd/binding/"

// bindings maps the volume name in a rule to an id. The id 0 means that no volume had that name. Writable and read-only
// rules have separate maps, so a rule whose right has changed never uses its earlier binding.
type bindings struct {
	Format int                         `json:"format"`
	Write  map[string]backend.VolumeID `json:"write,omitempty"`
	Read   map[string]backend.VolumeID `json:"read,omitempty"`
	Create map[string]bool             `json:"create,omitempty"`
}

func (b bindings) idsFor(r Rule) map[string]backend.VolumeID {
	if r.ReadOnly {
		return b.Read
	}
	return b.Write
}

// decodeBound returns the rules of a client from its two records. Each has version 0 if there is none.
func decodeBound(listed, bound backend.Record, verbatim bool) ([]Rule, error) {
	if listed.Version == 0 {
		return nil, nil
	}
	rules, err := decode(listed, verbatim)
	if err != nil || bound.Version == 0 {
		return rules, err
	}
	var b bindings
	if len(bound.Data) > backend.MaxRecordData || strictjson.Decode(bound.Data, &b) != nil || b.Format != storedFormat {
		return nil, fmt.Errorf("%w: record %q is damaged, or of a newer program (format %d)", backend.ErrIO, bound.Key, b.Format)
	}
	for i := range rules {
		r := &rules[i]
		if !r.isDir() {
			r.id, r.bound = b.idsFor(*r)[r.Volume]
			r.Create = b.Create[r.Volume] && !r.ReadOnly && !r.bound
		}
	}
	return rules, nil
}

// encodeBindings returns nil if no rule names a volume.
func encodeBindings(rules []Rule) ([]byte, error) {
	rules = slices.DeleteFunc(slices.Clone(rules), Rule.isDir)
	if len(rules) == 0 {
		return nil, nil
	}
	b := bindings{storedFormat, map[string]backend.VolumeID{}, map[string]backend.VolumeID{}, map[string]bool{}}
	for _, r := range rules {
		if r.Create {
			b.Create[r.Volume] = true
		} else {
			b.idsFor(r)[r.Volume] = r.id
		}
	}
	return json.Marshal(b)
}

// bind updates the bindings of a client to match its stored rules. A rule that is in given takes its binding from
// there. Other rules keep theirs, and loose ones are bound by name.
func (r *Rules) bind(ctx context.Context, client string, given ...Rule) error {
	var data []byte
	errNothing := errors.New("there are no bindings, and none are needed")
	_, err := records.Edit(ctx, r.meta, keyOf(bindingPrefix, client), errBusy(client), func(old backend.Record) ([]byte, error) {
		listed, err := r.recordOrNone(ctx, keyOf(keyPrefix, client))
		if err != nil {
			return nil, err
		}
		rules, err := decodeBound(listed, old, r.verbatim)
		if err != nil {
			return nil, err
		}
		for i, rule := range rules {
			at := slices.IndexFunc(given, func(g Rule) bool { return g.Volume == rule.Volume && g.ReadOnly == rule.ReadOnly })
			if at >= 0 {
				rules[i] = given[at]
			} else if rule.isUnbound() {
				rules[i].id, err = r.idOf(ctx, rule.Volume)
			}
			if err != nil {
				return nil, err
			}
		}
		data, err = encodeBindings(rules)
		if err == nil && data == nil && old.Version == 0 {
			err = errNothing
		}
		return data, err
	})
	if err == errNothing {
		return nil
	} else if errors.Is(err, backend.ErrReadOnly) && data != nil { // the bindings then last as long as this gateway
		r.mu.Lock()
		defer r.mu.Unlock()
		r.putLocked(client, r.clients[client].listed, backend.Record{Version: 1, Data: data})
	}
	return err
}

// bindUnbound binds the rules that have no binding, of all clients. What fails is left for the next call.
func (r *Rules) bindUnbound(ctx context.Context) {
	var loose []string
	r.mu.RLock()
	for name, c := range r.clients {
		if slices.ContainsFunc(c.rules, Rule.isUnbound) {
			loose = append(loose, name)
		}
	}
	r.mu.RUnlock()
	for _, client := range loose {
		if err := r.bind(ctx, client); err != nil {
			r.log.Debug("the rules of an NBD client are not yet bound to their volumes", "client", client, "error", err)
		}
	}
}

// idOf returns 0 if no volume has the name.
func (r *Rules) idOf(ctx context.Context, name string) (backend.VolumeID, error) {
	v, err := r.meta.Volume(ctx, name)
	if errors.Is(err, backend.ErrNotFound) || errors.Is(err, backend.ErrInvalid) {
		return 0, nil
	}
	return v.ID, err
}

func (r *Rules) recordOrNone(ctx context.Context, key string) (backend.Record, error) {
	record, err := r.meta.Record(ctx, key)
	if errors.Is(err, backend.ErrNotFound) {
		return backend.Record{}, nil
	}
	return record, err
}

// asNamedNow returns the rules with the names that their volumes have now, and marks those whose volumes are removed.
func (r *Rules) asNamedNow(ctx context.Context, rules []Rule) ([]Rule, error) {
	latest := make([]backend.VolumeID, len(rules))
	r.mu.RLock()
	for i, rule := range rules {
		latest[i] = r.successors.Latest(rule.id)
	}
	r.mu.RUnlock()
	names, err := r.namesOf(ctx, slices.DeleteFunc(slices.Clone(latest), func(id backend.VolumeID) bool { return id == 0 }))
	rules = slices.Clone(rules)
	if err != nil {
		return rules, err
	}
	for i := range rules {
		name, exists := names[latest[i]]
		_, unfit := Rule{Client: rules[i].Client, Volume: name, verbatim: r.verbatim}.check() // CurveBS has longer names
		if unfit == nil {
			rules[i].Volume = name
		}
		rules[i].Removed = rules[i].bound && !exists
	}
	return rules, nil
}
