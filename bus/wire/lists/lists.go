// Package lists has the operations on slices that package slices lacks.
package lists

import "slices"

// Unique returns a copy of list that keeps only the first occurrence of each value.
func Unique[T comparable](list []T) []T {
	seen := make(map[T]bool, len(list))
	return Filter(list, func(value T) bool {
		isNew := !seen[value]
		seen[value] = true
		return isNew
	})
}

// Filter returns the entries of list that keep accepts, or nil.
func Filter[T any](list []T, keep func(T) bool) (kept []T) {
	for _, entry := range list {
		if keep(entry) {
			kept = append(kept, entry)
		}
	}
	return kept
}

// SortedSet returns a sorted copy of patterns without duplicates.
func SortedSet[T ~string](patterns []T) []T {
	return slices.Compact(slices.Sorted(slices.Values(patterns)))
}
