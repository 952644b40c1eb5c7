package streamio

import (
	"slices"

	"golang.org/x/sync/errgroup"
)

// InWaves sorts items into groups (waves), so that each item is in a later wave than the items that it must come after.
// Items that depend on each other in a cycle share a wave.
func InWaves[T comparable](items []T, comesAfter func(item, other T) bool) (waves [][]T) {
	for remaining := slices.Clone(items); len(remaining) > 0; {
		// Take the items that don't wait for any remaining item.
		wave := slices.DeleteFunc(slices.Clone(remaining), func(item T) bool {
			return slices.ContainsFunc(remaining, func(other T) bool { return other != item && comesAfter(item, other) })
		})
		if len(wave) == 0 {
			wave = findFirstCycle(remaining, comesAfter)
		}

		waves = append(waves, wave)
		remaining = slices.DeleteFunc(remaining, func(item T) bool { return slices.Contains(wave, item) })
	}
	return waves
}

// findFirstCycle returns the items of a dependency cycle that doesn't depend on anything outside itself. Every item
// must come after at least one other item.
func findFirstCycle[T comparable](items []T, comesAfter func(item, other T) bool) []T {
	// An item in such a cycle has the smallest set of direct and indirect dependencies: just its own cycle.
	smallest := items
	for _, item := range items {
		// Collect item and all of its dependencies, but stop once the set can't be the smallest.
		dependencies := []T{item}
		for i := 0; i < len(dependencies) && len(dependencies) < len(smallest); i++ {
			for _, other := range items {
				if comesAfter(dependencies[i], other) && !slices.Contains(dependencies, other) {
					dependencies = append(dependencies, other)
				}
			}
		}
		if len(dependencies) < len(smallest) {
			smallest = dependencies
		}
	}

	// Keep the original order.
	return slices.DeleteFunc(slices.Clone(items), func(item T) bool { return !slices.Contains(smallest, item) })
}

// ForEach calls do concurrently for all items, at most limit at a time, and waits for all calls to return.
func ForEach[T any](items []T, limit int, do func(int, T)) {
	var calls errgroup.Group
	calls.SetLimit(limit)
	for i, item := range items {
		calls.Go(func() error { do(i, item); return nil })
	}
	_ = calls.Wait() // no call returns an error
}
