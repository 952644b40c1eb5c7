package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
)

// This file compares a stream in the cluster with its copy in the backup.

var (
	errOtherMessage = errors.New("differs from the backup's")
	errStopReading  = errors.New("no more messages are needed")
)

// compare returns how many of the backup's messages a stream lacks. It returns an error if the stream has a different message within
// the backup's range, or cannot be read.
func (r *accountRestorer) compare(ctx context.Context, c *accountClient, report *StreamReport) (missing uint64, err error) {
	if report.As == "" && c.hasExactly(ctx, report.saved) {
		return 0, nil
	}
	for range maxCopyAttempts {
		missing, err = r.compareOnce(ctx, c, report)
		if err == nil || errors.Is(err, errOtherMessage) {
			return missing, err
		}
		if _, err := c.waitForLeader(ctx, report.name()); err != nil {
			break
		}
	}
	return 0, fmt.Errorf("it cannot be read back: %w", err)
}

// hasExactly reports whether a stream is known to have the backup's messages unchanged. It saves reading the backup once more.
func (c *accountClient) hasExactly(ctx context.Context, s *savedStream) bool {
	read := checksum{seed: s.checksum.seed}
	_, err := c.snapshot(ctx, s.Stream, largeChunkBytes, func(e entry) error {
		if e.seq <= s.LastSeq {
			read.add(e)
		}
		return nil
	})
	return err == nil && read.sum == s.checksum.sum
}

// compareOnce goes through the stream and the backup side by side.
func (r *accountRestorer) compareOnce(ctx context.Context, c *accountClient, report *StreamReport) (missing uint64, err error) {
	var readErr error
	next, stop := iter.Pull(func(yield func(entry) bool) {
		readErr = r.backup.readMessages(report.saved, func(e entry) error {
			if !yield(e) {
				return errStopReading
			}
			return nil
		})
	})
	defer stop()
	missing = report.Messages
	_, err = c.snapshot(ctx, report.name(), largeChunkBytes, func(got entry) error {
		if got.seq > report.LastSeq {
			return nil
		}
		want, ok := next()
		for ok && want.seq < got.seq {
			want, ok = next()
		}
		if readErr != nil {
			return readErr
		}
		if !ok || !isRestoredAs(report.renameSubject(want), got) {
			return fmt.Errorf("its message %d %w", got.seq, errOtherMessage)
		}
		missing--
		return nil
	})
	return missing, err
}

// isRestoredAs reports whether got is the message want, with no other changes than those that a restore may make to its headers.
func isRestoredAs(want, got entry) bool {
	if want.seq != got.seq || want.nanos != got.nanos || want.name != got.name || !bytes.Equal(want.data, got.data) {
		return false
	}
	if bytes.Equal(want.header, got.header) {
		return true
	}
	want = withPastTTL(withoutSourceIdentity(want, anyOrigin))
	got = withPastTTL(withoutSourceIdentity(got, anyOrigin))
	return bytes.Equal(want.header, got.header) || bytes.Equal(withoutSource(want).header, got.header)
}
