package streamio

import (
	"slices"
	"sync"
)

// InWaves groups items so that each is in a later wave than those that it comes after. The items of a cycle share a wave.
func InWaves[T comparable](items []T, comesAfter func(item, other T) bool) (waves [][]T) {
	for left := slices.Clone(items); len(left) > 0; {
		wave := slices.DeleteFunc(slices.Clone(left), func(item T) bool {
			return slices.ContainsFunc(left, func(other T) bool { return other != item && comesAfter(item, other) })
		})
		if len(wave) == 0 {
			wave = findFirstCycle(left, comesAfter)
		}
		waves = append(waves, wave)
		left = slices.DeleteFunc(left, func(item T) bool { return slices.Contains(wave, item) })
	}
	return waves
}

// findFirstCycle returns the items of a cycle that comes after nothing else. Each item must come after another. An item of such a cycle
// waits for the fewest items: those of its cycle.
func findFirstCycle[T comparable](items []T, comesAfter func(item, other T) bool) []T {
	fewest := items
	for _, item := range items {
		awaited := []T{item}
		for i := 0; i < len(awaited) && len(awaited) < len(fewest); i++ {
			for _, other := range items {
				if comesAfter(awaited[i], other) && !slices.Contains(awaited, other) {
					awaited = append(awaited, other)
				}
			}
		}
		if len(awaited) < len(fewest) {
			fewest = awaited
		}
	}
	return slices.DeleteFunc(slices.Clone(items), func(item T) bool { return !slices.Contains(fewest, item) })
}

// ForEach calls do for all items, at most limit at a time.
func ForEach[T any](items []T, limit int, do func(int, T)) {
	slots := make(chan struct{}, limit)
	var all sync.WaitGroup
	for i, item := range items {
		slots <- struct{}{}
		all.Go(func() {
			defer func() { <-slots }()
			do(i, item)
		})
	}
	all.Wait()
}
