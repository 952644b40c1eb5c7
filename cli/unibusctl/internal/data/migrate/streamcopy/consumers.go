package streamcopy

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"slices"
	"strings"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/snapshot"
)

// This file decides where the consumers of a copy resume.

var errStopReading = errors.New("the rest of the snapshot is not needed")

// planConsumerPositions works out where each consumer of the stream will resume after the migration, and stores that in
// j.writer.
func (j *job) planConsumerPositions(ctx context.Context, oldReader *reader) error {
	var exactStates map[string]jsapi.ConsumerState

	// Consumer info says only how many messages are unacknowledged. If there are any, try to get the exact states from
	// a snapshot. Those say which messages they are, and how long their redelivery is delayed.
	if slices.ContainsFunc(j.old.consumers, func(c jsapi.ConsumerInfo) bool { return c.Unacknowledged > 0 }) {
		exactStates = j.readExactStates(ctx, oldReader)

		// The final run may reuse a rehearsal's copy if the stream hasn't changed. But an application could delay one
		// of these messages without a visible change. So in a rehearsal (Final is false), mark the copy as not
		// reusable.
		j.isReusableByFinalRun = j.isReusableByFinalRun && j.run.Final
	}

	// The writer may need to read the messages, to find out where a consumer without a saved position started.
	return j.writer.PlanConsumerStates(exactStates, oldReader.readFunc(ctx))
}

// readExactStates returns the full state of the old stream's consumers, by name, from a snapshot. The result is
// incomplete or nil if a snapshot fails or isn't possible.
func (j *job) readExactStates(ctx context.Context, r *reader) map[string]jsapi.ConsumerState {
	// On an older server, a snapshot delays the removal of messages. That does no harm in the final run, because the
	// applications are stopped.
	isAllowed := r.version.isSnapshotHarmless(j.old.Config) || j.run.Final
	if !isAllowed || !r.version.canSnapshot(j.old.Config) {
		return nil
	}
	states := map[string]jsapi.ConsumerState{}

	// ForeignSnapshot calls Tar for an older server's snapshot format, and Entry for the newer one. Errors are ignored,
	// because a consumer without an exact state resumes from its ack floor.
	_ = r.client.ForeignSnapshot(ctx, j.name(), streamio.SnapshotReader{
		IsOld: r.version < versionSnapshotsMessages, WithConsumers: true,
		Tar: func(files io.Reader) error { return readConsumerFiles(files, states) },
		Entry: func(m snapshot.Message) error {
			// Files have sequence 0, and their name as the subject. They come before the messages, which aren't needed.
			if m.Seq > 0 {
				return errStopReading
			}
			var file struct{ State jsapi.ConsumerState }
			if name, isConsumer := strings.CutPrefix(m.Subject, "consumers/"); isConsumer && json.Unmarshal(m.Data, &file) == nil {
				states[name] = file.State
			}
			return nil
		},
	})
	return states
}

// releaseConsumers is the last step of migrating a stream. While the stream is copied, its consumers get a huge
// inactive threshold, so that they can't expire. This restores their real thresholds, even if an interrupted run
// extended them. If it changed any, it returns warnings for the user about the consumers that can now expire.
func (j *job) releaseConsumers(ctx context.Context) (notes []string, err error) {
	original := j.describeOldStream()

	// Do this only after a successful final copy, and only if some consumer has a threshold that was extended
	// (CanExpire).
	if !j.run.Final || !j.hasSucceeded() || !original.CanExpire() {
		return nil, nil
	}

	hasChanged, err := j.run.New.ReleaseConsumers(ctx, j.name()) // New is the client for the unibus cluster
	if err != nil || !hasChanged {
		return nil, err
	}

	// Record the new settings, so that this change isn't later mistaken for an application's.
	return original.DescribeThresholds(), j.recordSettings(ctx)
}
