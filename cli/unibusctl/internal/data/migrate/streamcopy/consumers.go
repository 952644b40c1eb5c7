package streamcopy

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"slices"
	"strings"

	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/jsapi"
)

// This file decides where the consumers of a copy resume.

var errStopReading = errors.New("the rest of the snapshot is not needed")

// planConsumerPositions tells the writer where each copied consumer resumes.
//
// Consumer info doesn't say which messages are unacknowledged, or how long their redelivery is delayed. If a snapshot
// provides that, the consumer's exact state is copied.
func (j *job) planConsumerPositions(ctx context.Context, r *reader) error {
	var exactStates map[string]jsapi.ConsumerState
	if slices.ContainsFunc(j.old.consumers, func(c jsapi.ConsumerInfo) bool { return c.Unacknowledged > 0 }) {
		exactStates = j.readExactStates(ctx, r)

		// An application may yet delay the redelivery of an unacknowledged message, and that wouldn't be detected as a
		// change to the stream. So if this is a rehearsal, the final run must copy the stream again.
		j.isReusableByFinalRun = j.isReusableByFinalRun && j.run.Final
	}
	return j.writer.PlanConsumerStates(exactStates, r.readFunc(ctx))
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
		Entry: func(m streamio.Message) error {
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

// releaseConsumers lets the copied consumers of the job's stream expire again. Their inactive thresholds were extended
// for the migration, possibly by an earlier, interrupted run, and this restores them. It acts only after a successful
// final copy. If it changed anything, it returns notes for the user about the thresholds.
func (j *job) releaseConsumers(ctx context.Context) (notes []string, err error) {
	oldStream := j.streamToWrite()
	if !j.run.Final || !j.hasSucceeded() || !oldStream.CanExpire() {
		return nil, nil
	}

	hasChanged, err := j.run.New.ReleaseConsumers(ctx, j.name())
	if err != nil || !hasChanged {
		return nil, err
	}

	// Record the new settings, so that this change isn't later mistaken for an application's.
	return oldStream.DescribeThresholds(), j.recordSettings(ctx)
}
