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
	var chains [][]int
	chain := map[string]int{}
	for i := range n {
		c, known := chain[groupKey(i)]
		if !known {
			c = len(chains)
			chain[groupKey(i)] = c
			chains = append(chains, nil)
		}
		chains[c] = append(chains[c], i)
	}
	var firstErr error
	var once sync.Once
	var stopped atomic.Bool
	stop := func(err error) {
		if err != nil {
			once.Do(func() { firstErr = err })
			stopped.Store(true)
		}
	}
	type result struct {
		i    int
		done T
	}
	results := make(chan result)
	var next atomic.Int64
	var running sync.WaitGroup
	for range min(limit, len(chains)) {
		running.Go(func() {
			for c := int(next.Add(1)) - 1; c < len(chains); c = int(next.Add(1)) - 1 {
				for _, i := range chains[c] {
					if stopped.Load() {
						return
					}
					done, err := do(i)
					stop(err)
					results <- result{i, done}
				}
			}
		})
	}
	go func() {
		running.Wait()
		close(results)
	}()
	buffered := map[int]T{} // results that arrived before one with a lower index
	at := 0
	for r := range results {
		for buffered[r.i] = r.done; ; at++ {
			done, exists := buffered[at]
			if !exists {
				break
			}
			delete(buffered, at)
			stop(report(at, done))
		}
	}
	for ; len(buffered) > 0; at++ { // skip the indexes that were never started
		if done, exists := buffered[at]; exists {
			delete(buffered, at)
			stop(report(at, done))
		}
	}
	return firstErr
}
