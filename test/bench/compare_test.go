package bench

import (
	"os"
	"slices"

	"unibus.internal/test/cluster"
)

// olderRelease is the commit that the benchmarks compare with.
const olderRelease = cluster.Release12b

// olderLabel ends the name of a row that measures the services of olderRelease, by which the command beside finds it.
const olderLabel = ", older release"

// sized returns small if UNIBUS_BENCH_SMALL is set, which shows quickly that a benchmark works, and full otherwise.
func sized[T any](full, small T) T {
	if os.Getenv("UNIBUS_BENCH_SMALL") != "" {
		return small
	}
	return full
}

// alternate calls each function once in each round, and begins each round with another one. It returns the results by function
// and round.
func alternate[T any](rounds int, sides ...func() T) [][]T {
	results := make([][]T, len(sides))
	for round := range rounds {
		for n := range sides {
			i := (n + round) % len(sides)
			results[i] = append(results[i], sides[i]())
		}
	}
	return results
}

// ratioRow prints the median and the range of the ratios of ours to base in the same rounds.
func (t table) ratioRow(measure, aim string, ours, base []float64) {
	ratios := make([]float64, len(ours))
	for i := range ratios {
		ratios[i] = ours[i] / base[i]
	}
	t.row(measure, aim, "%.2fx (%.2f to %.2f)", median(ratios), slices.Min(ratios), slices.Max(ratios))
}
