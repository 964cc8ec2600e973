// Package each converts the elements of slices.
package each

// Map returns the results of convert in order, or nil for an empty slice.
func Map[From, To any](all []From, convert func(From) To) []To {
	if len(all) == 0 {
		return nil
	}
	converted := make([]To, len(all))
	for i, one := range all {
		converted[i] = convert(one)
	}
	return converted
}

// Try returns the results of convert in order, or its first error. The slice of a success is never nil.
func Try[From, To any](all []From, convert func(From) (To, error)) (converted []To, err error) {
	converted = make([]To, len(all))
	for i, one := range all {
		if converted[i], err = convert(one); err != nil {
			return nil, err
		}
	}
	return converted, nil
}

// ID converts IDs or block numbers to or from the integers of a message.
func ID[To, From ~int | ~uint32 | ~uint64](ids []From) []To {
	return Map(ids, func(id From) To { return To(id) })
}
