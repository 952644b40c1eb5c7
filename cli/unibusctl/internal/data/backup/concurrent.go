package backup

import (
	"context"

	"golang.org/x/sync/errgroup"
)

// maxConcurrentRequests is the number of rooms or consumers that are queried at once when only small responses are
// expected.
const maxConcurrentRequests = 16

// forEachConcurrently calls do for each item, at most limit at a time, and returns the first error. After an error, it
// starts no more calls, but lets the running ones finish.
func forEachConcurrently[T any](items []T, limit int, do func(int, T) error) error {
	calls, failed := errgroup.WithContext(context.Background()) //nolint:forbidigo // it only signals the first error, and no call gets it
	calls.SetLimit(limit)
	for i, item := range items {
		calls.Go(func() error {
			if failed.Err() != nil {
				return nil
			}
			return do(i, item)
		})
	}
	return calls.Wait()
}

// mapConcurrently calls do for each item, at most limit at a time, and returns the results in the same order. After an
// error, it starts no more calls.
func mapConcurrently[T, R any](items []T, limit int, do func(T) (R, error)) ([]R, error) {
	results := make([]R, len(items))
	err := forEachConcurrently(items, limit, func(i int, item T) (err error) {
		results[i], err = do(item)
		return err
	})
	return results, err
}
