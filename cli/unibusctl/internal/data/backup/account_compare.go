package backup

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
)

// This file compares a stream in the cluster with its copy in the backup.

var (
	errOtherMessage = errors.New("differs from the backup's")
	errStopReading  = errors.New("no more messages are needed")
)

// compare returns how many of the backup's messages a stream lacks. It returns an error if the stream has a different message within
// the backup's range, or cannot be read.
func (r *accountRestorer) compare(ctx context.Context, c *streamio.Client, report *StreamReport) (missing uint64, err error) {
	for range maxCopyAttempts {
		missing, err = r.compareOnce(ctx, c, report)
		if err == nil || errors.Is(err, errOtherMessage) {
			return missing, err
		}
		if _, err := c.WaitForLeader(ctx, report.name()); err != nil {
			break
		}
	}
	return 0, fmt.Errorf("it cannot be read back: %w", err)
}

// compareOnce goes through the stream and the backup side by side.
func (r *accountRestorer) compareOnce(ctx context.Context, c *streamio.Client, report *StreamReport) (missing uint64, err error) {
	var readErr error
	next, stop := iter.Pull(func(yield func(streamio.Message) bool) {
		readErr = r.reader(report)(func(e streamio.Message) error {
			if !yield(e) {
				return errStopReading
			}
			return nil
		})
	})
	defer stop()
	missing = report.Messages
	_, err = c.Snapshot(ctx, report.name(), report.Bytes, streamio.LargeChunkBytes, func(got streamio.Message) error {
		if got.Seq > report.LastSeq {
			return nil
		}
		want, ok := next()
		for ok && want.Seq < got.Seq {
			want, ok = next()
		}
		if readErr != nil {
			return readErr
		}
		if !ok || !streamio.IsRestoredAs(want, got) {
			return fmt.Errorf("its message %d %w", got.Seq, errOtherMessage)
		}
		missing--
		return nil
	})
	return missing, err
}
