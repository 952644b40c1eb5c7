package queues

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/services/membership/internal/storecheck"
)

// This file deals with the queues and durable consumers of a room whose replica on this node is corrupt. The leader of
// a consumer reads its own node's replica, and skips what it cannot read. No server remembers which messages it has
// delivered, so a consumer that may have skipped a lost message is rewound to it.

// reasonSkipped is the reason in the dead letter of a job that a queue may have skipped, and to which it cannot go back.
const reasonSkipped = "possibly skipped: a disk was damaged"

// Damage describes a corrupt replica of a room's stream, and holds the progress of CheckSkips with it.
type Damage struct {
	Room      bus.RoomID
	Node      string               // the node that has the replica
	IsInUse   bool                 // that node's server still reads the corrupt files
	Successor string               // a node with a good replica, or ""
	Exposure  *storecheck.Exposure // nil if nothing says which messages are lost

	consumers map[string]checkedConsumer
	skipped   map[string]uint64 // for each consumer that cannot be rewound, the first message that it may have skipped
}

// checkedConsumer records up to which message, and under which leader, a consumer is known to have skipped nothing.
type checkedConsumer struct {
	after       uint64
	leaderSince time.Time
	isFinal     bool // the corrupt files were no longer in use
}

// Skipped describes the durable consumers that may have permanently skipped messages because of a corrupt replica. It
// names one and counts the others, which are in the log of the damaged node. It returns "" if there are none.
func (d *Damage) Skipped() string {
	if len(d.skipped) == 0 {
		return ""
	}

	name := slices.Min(slices.Collect(maps.Keys(d.skipped)))
	text := fmt.Sprintf("consumer %s may have skipped messages from %d on, and cannot go back", name, d.skipped[name])
	if more := len(d.skipped) - 1; more > 0 {
		text += fmt.Sprintf("; the log of %s names %d more", d.Node, more)
	}
	return text
}

// CheckSkips moves the leaders of a room's consumers away from a corrupt replica, and rewinds each consumer that may
// have skipped a message there. Call it repeatedly until it returns true.
func (s *Service) CheckSkips(ctx context.Context, d *Damage) (done bool) {
	api := s.api.Load()
	if api == nil || (d.IsInUse && d.Successor == "") { // not connected yet, or there is no good replica to move to
		return false
	}
	names, err := api.consumerNames(ctx, d.Room)
	if err != nil {
		return false
	}

	if d.consumers == nil {
		d.consumers = map[string]checkedConsumer{}
		d.skipped = map[string]uint64{}
	}

	// The work isn't finished while the server still reads the corrupt files, because consumers can go on skipping
	// messages.
	done = !d.IsInUse
	for _, name := range names {
		if !d.consumers[name].isFinal { // isFinal: already checked after those files were out of use
			err := s.checkConsumer(ctx, *api, d, name)
			done = done && (err == nil || isGone(err))
		}
	}
	return done
}

var errDamagedLeader = errors.New("the damaged replica still leads")

// checkConsumer checks whether the named consumer may have skipped messages on the corrupt replica d, recovers them,
// and records the result in d. If the corrupt replica still leads the consumer, it instead asks that leader to step
// down, and returns errDamagedLeader.
func (s *Service) checkConsumer(ctx context.Context, api serverAPI, d *Damage, name string) error {
	target := bus.RoomStream(d.Room) + "." + name
	info, err := api.infoOf(ctx, target)
	if err != nil {
		return err
	}

	if d.IsInUse && info.Cluster.Leader == d.Node {
		placement := map[string]any{"placement": map[string]string{"preferred": d.Successor}}
		return errors.Join(errDamagedLeader, api.call(ctx, "CONSUMER.LEADER.STEPDOWN."+target, placement, new(struct{})))
	}
	if d.Exposure == nil || info.Config.Durable == "" { // only the step-down applies: the lost messages are unknown, or the consumer is ephemeral
		return nil
	}

	// Remember how far the consumer is verified, and under which leader. The result is final once the corrupt files are
	// out of use.
	checked := checkedConsumer{after: finishedThrough(info), leaderSince: leaderSince(info), isFinal: !d.IsInUse}
	if skipped := d.possiblySkipped(info); len(skipped) > 0 {
		if checked.after, err = s.recoverSkipped(ctx, api, d, info, skipped); err != nil {
			return err
		}
	}
	d.consumers[name] = checked
	return nil
}

func leaderSince(info *jetstream.ConsumerInfo) time.Time {
	if info.Cluster.LeaderSince == nil {
		return time.Time{}
	}
	return *info.Cluster.LeaderSince
}

// possiblySkipped returns the ranges of lost messages that a consumer has moved past while the node with the corrupt
// replica may have been its leader. d.Exposure says which messages are lost, and where each consumer was before that.
func (d *Damage) possiblySkipped(info *jetstream.ConsumerInfo) (skipped []storecheck.SeqRange) {
	// The cursor says that the consumer skipped nothing up to After, and read the later messages after the time Since.
	// Use the position recorded with the damage, or else the consumer's start. A previous check replaces both.
	cursor, known := d.Exposure.Consumers[info.Name]
	if !known {
		cursor = storecheck.Cursor{After: subtract(info.Config.OptStartSeq, 1), Since: d.Exposure.Since}
	}
	leaderStart := leaderSince(info)
	hasKeptLeader := leaderStart.Add(stream.ClockTolerance).Before(cursor.Since)
	if checked, wasChecked := d.consumers[info.Name]; wasChecked {
		cursor.After = checked.after
		hasKeptLeader = leaderStart.Equal(checked.leaderSince)
	}

	// Nothing was skipped if a good node has led the consumer ever since.
	if hasKeptLeader && !leaderStart.IsZero() && info.Cluster.Leader != d.Node {
		return nil
	}

	// Intersect the lost ranges with the part of the stream that the consumer has covered since.
	until := info.Delivered.Stream
	if reached, known := d.Exposure.Reached[info.Name]; known { // where the consumer was when the damaged server stopped
		until = min(until, reached)
	}
	for _, lost := range d.Exposure.Lost {
		r := storecheck.SeqRange{First: max(lost.First, cursor.After+1), Last: min(lost.Last, until)}
		if r.First <= r.Last {
			skipped = append(skipped, r)
		}
	}
	return skipped
}

// recoverSkipped makes up for the messages in skipped, which a consumer may have missed because of a corrupt replica.
// It rewinds the consumer if possible. Otherwise a queue's jobs become dead letters, and any other consumer is recorded
// in d.skipped. It returns the sequence number up to which the consumer needs no further check.
func (s *Service) recoverSkipped(
	ctx context.Context, api serverAPI, d *Damage, info *jetstream.ConsumerInfo, skipped []storecheck.SeqRange,
) (after uint64, err error) {
	var streamInfo jetstream.StreamInfo
	if err := api.call(ctx, "STREAM.INFO."+bus.RoomStream(d.Room), nil, &streamInfo); err != nil {
		return 0, err
	}
	hasLeader := streamInfo.Cluster != nil && streamInfo.Cluster.Leader != ""
	isLeaderDamaged := hasLeader && d.IsInUse && streamInfo.Cluster.Leader == d.Node
	if !hasLeader || isLeaderDamaged {
		return 0, errDamagedLeader // a leader with the corrupt files would not find the lost messages either
	}

	// Find the first affected message. If this is a queue that can't be rewound, store a dead letter for every affected
	// job.
	id, isQueue := parseQueueID(info.Stream, info.Name)
	firstSkipped := uint64(0)
	err = eachMessage(ctx, api, d.Room, info, skipped, func(seq uint64) (more bool, err error) {
		if firstSkipped == 0 || seq < firstSkipped {
			firstSkipped = seq
		}
		if canRewind(info) || !isQueue {
			return false, nil // the first message of each range is enough
		}
		_, err = s.storeDeadLetter(ctx, api, id, filtersOf(info.Config), jobFailure{seq: seq, reason: reasonSkipped})
		return true, err
	})
	after = finishedThrough(info)
	if err != nil || firstSkipped == 0 {
		return after, err
	}

	log := s.cfg.Log.With("room", d.Room, "consumer", info.Name, "seq", firstSkipped)
	switch {
	case canRewind(info):
		// Go back to the first skipped message, or to the first unfinished one if that is earlier, because a rewind
		// forgets which messages are in progress.
		after = min(after, firstSkipped-1)
		if err = rewind(ctx, api, d.Room, info, after+1); err == nil {
			log.Warn("a consumer goes back to a message that a damaged replica may have skipped", "repeats", info.Delivered.Stream-after)
		}
	case isQueue:
		log.Error("jobs that a damaged replica may have skipped have become dead letters")
	default:
		d.skipped[info.Name] = firstSkipped
		log.Error("a damaged replica may have skipped messages of a consumer that cannot go back")
	}
	return after, err
}

// rewind makes a consumer continue at message seq, or at its configured start if that is later, because the server
// rejects a position before the start. seq can be that early if it comes from a new consumer's ack floor.
func rewind(ctx context.Context, api serverAPI, room bus.RoomID, info *jetstream.ConsumerInfo, seq uint64) error {
	if at := info.Config.OptStartTime; at != nil {
		start, err := api.getMessage(ctx, room, messageQuery{StartTime: at})
		if err != nil || start == nil {
			return err
		}
		seq = max(seq, start.Seq)
	}
	request := map[string]uint64{"seq": max(seq, info.Config.OptStartSeq)}
	return api.call(ctx, "CONSUMER.RESET."+info.Stream+"."+info.Name, request, new(struct{}))
}

// canRewind reports whether the server lets a consumer go back. That depends on its deliver policy.
func canRewind(info *jetstream.ConsumerInfo) bool {
	return slices.Contains([]jetstream.DeliverPolicy{
		jetstream.DeliverAllPolicy, jetstream.DeliverByStartSequencePolicy, jetstream.DeliverByStartTimePolicy,
	}, info.Config.DeliverPolicy)
}

// startTime returns the time before which messages were not meant for a consumer, or the zero time if there is no such
// limit.
func startTime(info *jetstream.ConsumerInfo) time.Time {
	switch policy := info.Config.DeliverPolicy; {
	case info.Config.OptStartTime != nil:
		return *info.Config.OptStartTime
	case policy == jetstream.DeliverNewPolicy, policy == jetstream.DeliverLastPolicy:
		return info.Created.Add(-stream.ClockTolerance)
	}
	return time.Time{}
}

// eachMessage calls do for each stored message in ranges that is meant for the consumer info, going by its filters and
// start time. If do returns false, it skips the rest of that range.
func eachMessage(
	ctx context.Context, api serverAPI, room bus.RoomID, info *jetstream.ConsumerInfo, ranges []storecheck.SeqRange,
	do func(seq uint64) (more bool, err error),
) error {
	filters := filtersOf(info.Config)
	if len(filters) == 0 {
		filters = []string{">"}
	}

	for _, r := range ranges {
		for seq, more := r.First, true; more; {
			m, err := api.nextJob(ctx, room, filters, seq)
			if err != nil {
				return err
			}
			if m == nil || m.Seq > r.Last {
				break
			}

			seq = m.Seq + 1
			if !m.Time.Before(startTime(info)) {
				if more, err = do(m.Seq); err != nil {
					return err
				}
			}
		}
	}
	return nil
}
