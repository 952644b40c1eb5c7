package backup

import (
	"strconv"

	"unibus.internal/internal/control/admin"
)

// maxConcurrentRequests is the number of rooms or consumers that are queried at once when only small responses are
// expected.
const maxConcurrentRequests = 16

// mapConcurrently calls do for each item, at most limit at a time, and returns the results in the same order. After an
// error, it starts no more calls.
func mapConcurrently[T, R any](items []T, limit int, do func(T) (R, error)) ([]R, error) {
	results := make([]R, len(items))
	err := admin.RunConcurrently(len(items), limit, strconv.Itoa,
		func(i int) (R, error) { return do(items[i]) },
		func(i int, result R) error { results[i] = result; return nil })
	return results, err
}

// runTogether runs independent steps concurrently, waits for all of them, and returns the first error.
func runTogether(steps ...func() error) error {
	_, err := mapConcurrently(steps, len(steps), func(step func() error) (struct{}, error) { return struct{}{}, step() })
	return err
}
