package streamcopy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"strings"
	"time"

	"unibus.internal/cli/unibusctl/backup"
	"unibus.internal/internal/jsapi"
)

// This file decides where the consumers of a copy resume, and pauses them until the copy is active.

const (
	// inertPause outlasts any move. A paused consumer delivers nothing, and does not expire.
	inertPause = 100 * 365 * 24 * time.Hour
	// maxExactPending bounds the messages that a consumer's state lists one by one. The servers send that state to each
	// other in one message.
	maxExactPending = 20_000
	// redeliveryDelay is longer than a consumer waits before it looks for messages that are overdue.
	redeliveryDelay = 3 * time.Second
)

var errEnoughRead = errors.New("the rest of the snapshot is not needed")

// placeConsumers returns the consumers to restore.
//
// The list of consumers does not say which messages are unacknowledged, so a restore goes back to the ack floor. Some snapshots do list
// these messages, and then the consumer's exact state is restored.
func (j *job) placeConsumers(ctx context.Context, r *reader) ([]backup.PlacedConsumer, error) {
	exact := j.readExactStates(ctx, r)
	placed, err := j.transfer().PlaceConsumers(func(each func(backup.Message) error) error { return r.read(ctx, each) })
	if err != nil {
		return nil, err
	}
	for i := range placed {
		p := &placed[i]
		c, _ := j.old.consumer(p.Name)
		state, isExact := exact[p.Name]
		isPassingOverValues := len(p.State.Pending) > 0 // it skips replaced values, which the snapshot's state does not describe
		switch {
		case isExact && agrees(state, c) && !isPassingOverValues:
			maps.DeleteFunc(state.Redelivered, func(seq, _ uint64) bool { return seq > c.Delivered.Stream })
			p.State = state
		case p.Doubt != "":
			j.note("consumer %s %s", p.Name, p.Doubt)
		case j.mayRepeat(c):
			j.canBeFinal = j.canBeFinal && j.run.Final
			j.note("consumer %s goes back to its first unacknowledged message, and may get later ones again, up to %d", p.Name, c.Delivered.Stream)
		}
		// The configuration lacks a name that the server has chosen. 0 replicas are as many as the stream has.
		changes := fields{"name": p.Name, "num_replicas": 0, "pause_until": time.Now().Add(inertPause).UTC()}
		if p.Config, err = backup.WithFields(p.Config, changes); err != nil {
			return nil, err
		}
		if isPassingOverValues {
			j.hasOverdueMessages = true
		}
	}
	return placed, nil
}

// mayRepeat reports whether a consumer may have acknowledged messages after its ack floor. That cannot matter in a work queue, which has
// removed the acknowledged messages.
func (j *job) mayRepeat(c backup.Consumer) bool {
	isOnlyUnacknowledged := c.Delivered.Consumer-c.AckFloor.Consumer == uint64(c.Unacknowledged)
	return c.Unacknowledged > 0 && !isOnlyUnacknowledged && j.old.settings.Retention != "workqueue"
}

// agrees reports whether the state in a snapshot is the one that the consumer's leader has reported.
func agrees(s backup.ConsumerState, c backup.Consumer) bool {
	for seq := range s.Pending {
		if seq <= s.AckFloor.Stream || seq > s.Delivered.Stream {
			return false
		}
	}
	hasSameDeliveries := s.Delivered.Consumer == c.Delivered.Consumer && s.Delivered.Stream <= c.Delivered.Stream
	return c.Unacknowledged > 0 && c.Unacknowledged <= maxExactPending && len(s.Pending) == c.Unacknowledged && hasSameDeliveries
}

// readExactStates returns the consumers' states from a snapshot, if any state is needed, and as far as the snapshot has them.
func (j *job) readExactStates(ctx context.Context, r *reader) map[string]backup.ConsumerState {
	isNeeded := false
	for _, c := range j.old.consumers {
		isNeeded = isNeeded || j.mayRepeat(c)
	}
	// On an older server, a snapshot delays the removal of messages. That does no harm in the final run, for which the
	// programs are stopped.
	isAllowed := r.version.isSnapshotHarmless(j.old.settings) || (j.run.Final && !j.old.settings.removesConsumed())
	if !isNeeded || !isAllowed || !r.version.canSnapshot(j.old.settings) {
		return nil
	}
	states := map[string]backup.ConsumerState{}
	_ = r.client.Snapshot(ctx, j.name(), backup.SnapshotReader{ // a consumer without a state goes back to its ack floor
		IsOld: r.version < versionSnapshotsMessages, WithConsumers: true,
		Tar: func(files io.Reader) error { return readConsumerFiles(files, states) },
		Entry: func(m backup.Message) error {
			if m.Seq > 0 {
				return errEnoughRead
			}
			var file struct{ State backup.ConsumerState }
			if name, isConsumer := strings.CutPrefix(m.Subject, "consumers/"); isConsumer && json.Unmarshal(m.Data, &file) == nil {
				states[name] = file.State
			}
			return nil
		},
	})
	return states
}

// checkPositions returns an error unless the copy has each consumer where it was placed.
func checkPositions(placed []backup.PlacedConsumer, copied *streamInfo) error {
	for _, p := range placed {
		c, ok := copied.consumer(p.Name)
		if !ok {
			return fmt.Errorf("the copy lacks its consumer %s", p.Name)
		}
		// A server moves a consumer past messages that it does not select or that are gone, but without a delivery.
		if c.Delivered.Consumer != p.State.Delivered.Consumer || c.Delivered.Stream < p.State.Delivered.Stream {
			return fmt.Errorf("its consumer %s is at message %d in the copy, and should be at %d", p.Name, c.Delivered.Stream, p.State.Delivered.Stream)
		}
	}
	return nil
}

// resumeConsumers ends the pause of the copy's consumers. A consumer that was paused in the old cluster stays paused
// until the same time.
func (j *job) resumeConsumers(ctx context.Context) error {
	for _, c := range j.old.consumers {
		var request any
		if until := settingsOf(c.Config).PauseUntil; !until.IsZero() {
			request = fields{"pause_until": until}
		}
		err := j.run.New.Query(ctx, "CONSUMER.PAUSE."+j.name()+"."+c.Name, request, nil)
		if err != nil && !jsapi.HasErrCode(err, jsapi.CodeConsumerNotFound) {
			return fmt.Errorf("cannot resume its consumer %s: %w", c.Name, err)
		}
	}
	return backup.Retry(ctx, settleTimeout, func() error { // the servers respond before the pause has ended
		here, err := fetchStream(ctx, j.run.New, j.name())
		if err != nil {
			return err
		}
		for _, c := range here.consumers {
			if old, isCopied := j.old.consumer(c.Name); isCopied && !settingsOf(c.Config).PauseUntil.Equal(settingsOf(old.Config).PauseUntil) {
				return fmt.Errorf("its consumer %s is still paused", c.Name)
			}
		}
		return nil
	})
}
