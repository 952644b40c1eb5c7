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

// RunConcurrently calls do(0) to do(n-1), with at most limit calls running at a time. Calls whose indexes have the same
// groupKey run one after another. However the calls finish, their results are passed to report one at a time and in
// index order.
//
// After an error from do or report, it starts no more calls. It returns the first error once report has been called for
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

	// Start the workers. They send each result to the loop at the end.
	type result struct {
		index int
		value T
	}
	results := make(chan result)
	var claimedGroups atomic.Int64
	var workers sync.WaitGroup
	for range min(limit, len(groups)) {
		workers.Go(func() {
			// Claim one group after another. Add returns how many groups have been claimed including this one, so this
			// group's index is one less.
			for group := int(claimedGroups.Add(1)) - 1; group < len(groups); group = int(claimedGroups.Add(1)) - 1 {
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

	// Results arrive in any order, so each waits until all earlier ones have been reported. For example, if 1 and 2
	// arrive before 0, all three are reported when 0 arrives.
	waiting := map[int]T{} // by index
	nextToReport := 0
	for r := range results {
		// First store the new result (in the loop's init statement). Then report results until the next one is missing.
		for waiting[r.index] = r.value; ; nextToReport++ {
			value, exists := waiting[nextToReport]
			if !exists {
				break
			}
			delete(waiting, nextToReport)
			stopOnError(report(nextToReport, value))
		}
	}

	// After an error, some indexes were never started. Skip them, and report the results that remain.
	for ; len(waiting) > 0; nextToReport++ {
		if value, exists := waiting[nextToReport]; exists {
			delete(waiting, nextToReport)
			stopOnError(report(nextToReport, value))
		}
	}
	return firstErr
}
