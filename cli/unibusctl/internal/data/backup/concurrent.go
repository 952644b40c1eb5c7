package backup

import (
	"strconv"

	"unibus.internal/bus/admin"
)

// maxConcurrentRequests is the number of rooms or consumers that share their round trips while only small responses are expected.
const maxConcurrentRequests = 16

// mapConcurrently returns what do returns for each item, of which it runs up to limit at once. After an error it starts no more.
func mapConcurrently[T, R any](items []T, limit int, do func(T) (R, error)) ([]R, error) {
	results := make([]R, len(items))
	err := admin.RunConcurrently(len(items), limit, strconv.Itoa,
		func(i int) (R, error) { return do(items[i]) },
		func(i int, result R) error { results[i] = result; return nil })
	return results, err
}

// runTogether runs independent steps at once, and returns the first error when none runs any more.
func runTogether(steps ...func() error) error {
	_, err := mapConcurrently(steps, len(steps), func(step func() error) (struct{}, error) { return struct{}{}, step() })
	return err
}
