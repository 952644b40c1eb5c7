package main

import (
	"context"
	"fmt"
	"io"
	"time"

	"unibus.internal/services/membership/internal/guard/storecheck"
)

// verifyStore implements "store verify". It takes one step in verifying the named stream, or all streams, and prints
// the outcome as lines for unibusctl. sinceUnixNano is 0 in the first step.
func verifyStore(ctx context.Context, store *storecheck.Store, stream string, sinceUnixNano int64, stdout io.Writer) error {
	var since time.Time
	if sinceUnixNano != 0 {
		since = time.Unix(0, sinceUnixNano)
	}
	result, err := store.Verify(ctx, stream, since)
	if err != nil {
		return err
	}

	fmt.Fprintf(stdout, "since %d\nread %d\ndone %t\n", result.Since.UnixNano(), result.ReadBytes, result.IsDone)
	for _, id := range result.Damaged {
		fmt.Fprintf(stdout, "damaged %s\n", id)
	}
	if result.Unchecked != "" {
		fmt.Fprintf(stdout, "unchecked %s\n", result.Unchecked)
	}
	return nil
}
