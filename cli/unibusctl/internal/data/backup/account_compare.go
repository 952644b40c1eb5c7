package backup

import (
	"context"
	"errors"
	"fmt"
	"iter"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/natsd/snapshot"
)

// This file compares a stream in the cluster with its copy in the backup.

var (
	errMessageDiffers = errors.New("differs from the backup's")
	errStopReading    = errors.New("no more messages are needed")
)

// compareWithBackup reads a stream from the cluster, and returns how many of the backup's messages it is missing. It
// returns an error if a message within the backup's range differs, or if the stream can't be read after several
// attempts.
func (r *accountRestorer) compareWithBackup(ctx context.Context, c *streamio.Client, report *StreamReport) (missing uint64, err error) {
	for range maxCopyAttempts {
		missing, err = r.compareOnce(ctx, c, report)
		if err == nil || errors.Is(err, errMessageDiffers) {
			return missing, err
		}

		// The read failed. Try again if the stream still has a leader.
		if _, err := c.WaitForLeader(ctx, report.name()); err != nil {
			break
		}
	}
	return 0, fmt.Errorf("it cannot be read back: %w", err)
}

// compareOnce reads the cluster's stream and the backup's copy side by side, and returns how many of the backup's
// messages the stream is missing. It fails with errMessageDiffers if the stream has a message that doesn't match the
// backup.
func (r *accountRestorer) compareOnce(ctx context.Context, c *streamio.Client, report *StreamReport) (missing uint64, err error) {
	// Turn the backup's messages into an iterator.
	var readErr error
	nextSaved, stop := iter.Pull(func(yield func(snapshot.Message) bool) {
		readErr = r.backupReader(report)(func(m snapshot.Message) error {
			if !yield(m) {
				return errStopReading
			}
			return nil
		})
	})
	defer stop()

	missing = report.Messages
	_, err = c.Snapshot(ctx, report.name(), report.Bytes, streamio.LargeChunkBytes, func(got snapshot.Message) error {
		if got.Seq > report.LastSeq {
			return nil // newer than the backup
		}

		// Skip the backup's messages that the stream doesn't have. They stay counted in missing.
		want, ok := nextSaved()
		for ok && want.Seq < got.Seq {
			want, ok = nextSaved()
		}
		if readErr != nil {
			return readErr
		}
		if !ok || !streamio.IsRestoredAs(want, got) {
			return fmt.Errorf("its message %d %w", got.Seq, errMessageDiffers)
		}
		missing--
		return nil
	})
	return missing, err
}
