package admin

import (
	"sync"
	"sync/atomic"
)

// Concurrency limits for the changes of one command. Concurrent changes share writes, confirmations and audit blocks,
// and cost a fraction of sequential ones. MaxConcurrentUserChanges is low because each change of a user is conditional on all user
// records, so more would only wait for each other. MaxConcurrentStreamChanges is low because the JetStream meta leader creates every
// stream.
const (
	MaxConcurrentChanges       = 128
	MaxConcurrentUserChanges   = 8
	MaxConcurrentStreamChanges = 4
)

// RunConcurrently calls do for each index below n, with at most limit calls running concurrently. Indexes with the same
// groupKey run sequentially. It passes each result to report, one at a time and in index order.
//
// After an error from do or report it starts no more calls. It returns the first error once report has been called for
// every call that was started.
func RunConcurrently[T any](n, limit int, groupKey func(int) string, do func(int) (T, error), report func(int, T) error) error {
	// Group the indexes by key.
	var groups [][]int
	groupByKey := map[string]int{}
	for i := range n {
		group, known := groupByKey[groupKey(i)]
		if !known {
			group = len(groups)
			groupByKey[groupKey(i)] = group
			groups = append(groups, nil)
		}
		groups[group] = append(groups[group], i)
	}

	var firstErr error
	var once sync.Once
	var stopped atomic.Bool
	stopOnError := func(err error) {
		if err != nil {
			once.Do(func() { firstErr = err })
			stopped.Store(true)
		}
	}

	// Each worker takes the next unclaimed group, and runs its calls in order.
	type result struct {
		index int
		value T
	}
	results := make(chan result)
	var nextGroup atomic.Int64
	var workers sync.WaitGroup
	for range min(limit, len(groups)) {
		workers.Go(func() {
			for group := int(nextGroup.Add(1)) - 1; group < len(groups); group = int(nextGroup.Add(1)) - 1 {
				for _, i := range groups[group] {
					if stopped.Load() {
						return
					}
					value, err := do(i)
					stopOnError(err)
					results <- result{i, value}
				}
			}
		})
	}

	go func() {
		workers.Wait()
		close(results)
	}()

	// Report the results in index order.
	buffered := map[int]T{} // results that arrived before one with a lower index
	nextToReport := 0
	for r := range results {
		for buffered[r.index] = r.value; ; nextToReport++ {
			value, exists := buffered[nextToReport]
			if !exists {
				break
			}
			delete(buffered, nextToReport)
			stopOnError(report(nextToReport, value))
		}
	}

	// After an error, some indexes were never started. Skip them, and report the results that remain.
	for ; len(buffered) > 0; nextToReport++ {
		if value, exists := buffered[nextToReport]; exists {
			delete(buffered, nextToReport)
			stopOnError(report(nextToReport, value))
		}
	}
	return firstErr
}
