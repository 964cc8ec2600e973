// Package ordered has a sorted set, for indexes of records in memory.
package ordered

import "slices"

// Set keeps items in the order of its comparison. It is a sorted slice: for some ten thousand pointers, an
// insertion moves memory for microseconds. It is not safe for concurrent use.
type Set[T any] struct {
	compare func(a, b T) int
	items   []T
}

// NewSet returns an empty set. Items that compare as equal are the same item.
func NewSet[T any](compare func(a, b T) int) *Set[T] { return &Set[T]{compare: compare} }

// Add adds an item, or replaces the same one.
func (s *Set[T]) Add(item T) {
	if i, found := slices.BinarySearchFunc(s.items, item, s.compare); found {
		s.items[i] = item
	} else {
		s.items = slices.Insert(s.items, i, item)
	}
}

// Remove removes an item, if the set has it.
func (s *Set[T]) Remove(item T) {
	if i, found := slices.BinarySearchFunc(s.items, item, s.compare); found {
		s.items = slices.Delete(s.items, i, i+1)
	}
}

// All returns the items. The slice is valid until the set changes.
func (s *Set[T]) All() []T { return s.items }

// From is All without the items before first.
func (s *Set[T]) From(first T) []T {
	i, _ := slices.BinarySearchFunc(s.items, first, s.compare)
	return s.items[i:]
}

// While returns the leading items that pass a test.
func While[T any](items []T, test func(T) bool) []T {
	for i, item := range items {
		if !test(item) {
			return items[:i]
		}
	}
	return items
}
