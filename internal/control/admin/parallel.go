package admin

import (
	"maps"
	"slices"
	"sync"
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
	groups := groupIndexes(n, groupKey)
	unclaimed := make(chan []int, len(groups))
	for _, group := range groups {
		unclaimed <- group
	}
	close(unclaimed)

	var failure firstError
	results := make(chan indexed[T])
	var workers sync.WaitGroup
	for range min(limit, len(groups)) {
		workers.Go(func() {
			for group := range unclaimed {
				for _, i := range group {
					if failure.get() != nil {
						return
					}
					value, err := do(i)
					failure.set(err)
					results <- indexed[T]{i, value}
				}
			}
		})
	}
	go func() {
		workers.Wait()
		close(results)
	}()

	forEachInOrder(results, func(i int, value T) { failure.set(report(i, value)) })
	return failure.get()
}

// groupIndexes groups the indexes 0 to n-1 by their key. The groups are in the order of their first indexes.
func groupIndexes(n int, keyOf func(int) string) (groups [][]int) {
	groupByKey := map[string]int{}
	for i := range n {
		key := keyOf(i)
		group, known := groupByKey[key]
		if !known {
			group = len(groups)
			groupByKey[key] = group
			groups = append(groups, nil)
		}
		groups[group] = append(groups[group], i)
	}
	return groups
}

// indexed is the result of the call with that index.
type indexed[T any] struct {
	index int
	value T
}

// forEachInOrder passes each result to visit, in index order, until results is closed. Results arrive in any order, so
// each waits for all earlier ones. For example, if 1 and 2 arrive before 0, all three are visited when 0 arrives.
func forEachInOrder[T any](results <-chan indexed[T], visit func(int, T)) {
	waiting := map[int]T{} // by index
	next := 0
	for r := range results {
		waiting[r.index] = r.value
		for {
			value, hasArrived := waiting[next]
			if !hasArrived {
				break
			}
			delete(waiting, next)
			visit(next, value)
			next++
		}
	}

	// After an error, some indexes were never started. Skip them, and visit the results that remain.
	for _, i := range slices.Sorted(maps.Keys(waiting)) {
		visit(i, waiting[i])
	}
}

// firstError keeps the first error other than nil that it is given. It is safe for concurrent use.
type firstError struct {
	mu  sync.Mutex
	err error
}

func (f *firstError) set(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err == nil {
		f.err = err
	}
}

func (f *firstError) get() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.err
}
