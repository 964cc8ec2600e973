package store

import (
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
)

// Origin is what is stored about the source of a clone.
type Origin struct {
	// Source counts this volume among its Clones, unless it is backend.FromBackup. It is 0 once no version needs it.
	Source backend.VolumeID `json:"source,omitempty"`
	// Name is what the source was called when it was cloned.
	Name string `json:"name"`
	// FlatFrom is the first version that has all its data, 0 for none.
	FlatFrom uint32 `json:"flat_from,omitempty"`
}

// sourceOf returns the source that a version of the volume needs, 0 for none. o may be nil.
func (o *Origin) sourceOf(version uint32) (source backend.VolumeID, name string) {
	if o == nil || o.Source == 0 || o.FlatFrom != 0 && version >= o.FlatFrom {
		return 0, ""
	}
	return o.Source, o.Name
}

// check rules out cycles: a source must be older than its clone.
func (o *Origin) check(clone backend.VolumeID) error {
	if o == nil || o.Source == 0 && o.FlatFrom != 0 || o.Source == backend.FromBackup {
		return nil
	}
	if volume, version := o.Source.Split(); volume == 0 || volume >= clone || version == 0 {
		return fmt.Errorf("%v cannot be its source", o.Source)
	}
	return nil
}
