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

		// An application may still delay one of these messages, which wouldn't show as a change. So a rehearsal's copy
		// can't be reused by the final run.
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

	// Errors are ignored, because a consumer without an exact state resumes from its ack floor.
	_ = r.client.ForeignSnapshot(ctx, j.name(), streamio.SnapshotReader{
		IsOld: r.version < versionSnapshotsMessages, WithConsumers: true,
		Tar: func(files io.Reader) error { return readConsumerFiles(files, states) },
		Entry: func(m streamio.Message) error {
			if m.Seq > 0 { // the consumers come before the messages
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

// releaseConsumers restores the inactive thresholds of an active copy's consumers, which were extended so that they
// wouldn't expire during the migration. The copy may be from an earlier, interrupted run. It returns notes about those
// thresholds.
func (j *job) releaseConsumers(ctx context.Context) (notes []string, err error) {
	oldStream := j.streamToWrite()
	if !j.run.Final || !j.hasSucceeded() || !oldStream.CanExpire() {
		return nil, nil
	}

	hasChanged, err := j.run.New.ReleaseConsumers(ctx, j.name())
	if err != nil || !hasChanged {
		return nil, err
	}
	return oldStream.DescribeThresholds(), j.recordSettings(ctx)
}
