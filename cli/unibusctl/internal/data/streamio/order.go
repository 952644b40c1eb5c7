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
			wave = slices.Clone(left)
		}
		waves = append(waves, wave)
		left = slices.DeleteFunc(left, func(item T) bool { return slices.Contains(wave, item) })
	}
	return waves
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
