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

var errEnoughRead = errors.New("the rest of the snapshot is not needed")

// placeConsumers decides where the consumers go on.
//
// The list of consumers does not say which messages are unacknowledged, nor how long they are delayed. Some snapshots do, and then the
// consumer's exact state is copied.
func (j *job) placeConsumers(ctx context.Context, r *reader) error {
	var exact map[string]jsapi.ConsumerState
	if slices.ContainsFunc(j.old.consumers, func(c jsapi.ConsumerInfo) bool { return c.Unacknowledged > 0 }) {
		exact = j.readExactStates(ctx, r)
		j.canBeFinal = j.canBeFinal && j.run.Final // a program may yet delay such a message, which no fingerprint shows
	}
	return j.writer.PlaceConsumers(exact, r.readFunc(ctx))
}

// readExactStates returns the consumers' states from a snapshot, as far as the snapshot has them.
func (j *job) readExactStates(ctx context.Context, r *reader) map[string]jsapi.ConsumerState {
	// On an older server, a snapshot delays the removal of messages. That does no harm in the final run, for which the
	// programs are stopped.
	isAllowed := r.version.isSnapshotHarmless(j.old.Config) || j.run.Final
	if !isAllowed || !r.version.canSnapshot(j.old.Config) {
		return nil
	}
	states := map[string]jsapi.ConsumerState{}
	_ = r.client.ForeignSnapshot(ctx, j.name(), streamio.SnapshotReader{ // a consumer without a state goes back to its ack floor
		IsOld: r.version < versionSnapshotsMessages, WithConsumers: true,
		Tar: func(files io.Reader) error { return readConsumerFiles(files, states) },
		Entry: func(m streamio.Message) error {
			if m.Seq > 0 {
				return errEnoughRead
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

// releaseConsumers lets the consumers of an active copy expire again, also if an interrupted run has made it. It returns a note for each.
func (j *job) releaseConsumers(ctx context.Context) (notes []string, err error) {
	original := j.streamToWrite()
	if !j.run.Final || !j.isDone() || !original.CanExpire() {
		return nil, nil
	}
	hasChanged, err := j.run.New.ReleaseConsumers(ctx, j.name())
	if err != nil || !hasChanged {
		return nil, err
	}
	return original.DescribeThresholds(), j.recordSettings(ctx)
}
