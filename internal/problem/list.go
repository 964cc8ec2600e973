package problem

import (
	"encoding/json"
	"slices"

	"github.com/opencurve/curve-nbd/internal/text/plain"
)

const (
	// maxListed bounds the problems that a server sends, and maxText the bytes of each of their texts.
	maxListed = 32
	maxText   = 1024
	// maxEncoded bounds an encoded list, in bytes.
	maxEncoded = 64 << 10
)

// List has the problems that a server reports of itself. It never changes, and the zero value is empty. Unlike a
// slice it is comparable, so a struct that holds a List is too.
type List struct{ all *[]Problem }

// ListOf returns a List with a copy of the problems.
func ListOf(all ...Problem) List {
	if len(all) == 0 {
		return List{}
	}
	return List{new(slices.Clone(all))}
}

// All returns a copy of the problems.
func (l List) All() []Problem {
	if l.all == nil {
		return nil
	}
	return slices.Clone(*l.all)
}

// Has reports whether any of the problems is of one of these kinds.
func (l List) Has(kinds ...Kind) bool {
	return l.all != nil && slices.ContainsFunc(*l.all, func(p Problem) bool { return slices.Contains(kinds, p.Kind) })
}

// Encode returns the list for a message between servers, nil if it is empty. It is JSON, so a server passes on kinds
// that it does not know. A server with very many or very long problems must still be able to report, so Encode shortens
// texts, and leaves out the least severe problems.
func (l List) Encode() []byte {
	all := l.All()
	slices.SortStableFunc(all, func(a, b Problem) int { return b.Severity.Compare(a.Severity) })
	for i := range all {
		all[i] = all[i].bounded()
	}
	for n := min(len(all), maxListed); n > 0; n-- {
		if data, err := json.Marshal(all[:n]); err == nil && len(data) <= maxEncoded {
			return data
		}
	}
	return nil
}

// Decode reads what Encode has written. A list that is too long or damaged becomes one Unclassified problem, because
// its sender must not pass for healthy.
func Decode(data []byte) List {
	var all []Problem
	if len(data) > 0 && (len(data) > maxEncoded || json.Unmarshal(data, &all) != nil || len(all) > maxListed) {
		return ListOf(New(Unclassified, Subject{}, "its report of problems cannot be read").Explained("", "see its log"))
	}
	for i, p := range all {
		if p.Kind == "" {
			p.Kind = Unclassified
		}
		if p.Severity.Compare("") == 0 { // of a later release
			p.Severity = p.Kind.Severity()
		}
		p.MutedUntil = "" // only the metadata say what is muted
		all[i] = p.bounded()
	}
	return ListOf(all...)
}

// bounded returns the problem with texts that are valid UTF-8 and have at most maxText bytes.
func (p Problem) bounded() Problem {
	s := &p.Subject
	for _, text := range []*string{
		&p.What, &p.Since, &p.Means, &p.Do, (*string)(&p.Kind), (*string)(&s.Type), &s.Name, &s.Machine, &s.Disk, &s.Device, &s.Serial, &p.Facts.Until, &p.Facts.Servers,
	} {
		*text = plain.ValidPrefix(*text, maxText)
	}
	return p
}
