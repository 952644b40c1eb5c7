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
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/services/membership/internal/guard/storecheck"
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
	target := protocol.RoomStream(d.Room) + "." + name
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

// possiblySkipped returns the ranges of messages that a consumer may have missed because of a corrupt replica on
// d.Node. A consumer reads from the replica on its leader, and silently passes over messages that this replica has
// lost. For example, if messages 40 to 60 are lost, and the consumer has moved from 45 to 80 since it was last known to
// be safe, the result is 46 to 60.
func (d *Damage) possiblySkipped(info *jetstream.ConsumerInfo) (skipped []storecheck.SeqRange) {
	// Find the last point at which the consumer was known to be safe: a sequence (After) and a time (Since). The damage
	// report lists that for each consumer. For one that was created later, use the sequence before its start.
	lastSafe, known := d.Exposure.Consumers[info.Name]
	if !known {
		lastSafe = storecheck.Cursor{After: subtract(info.Config.OptStartSeq, 1), Since: d.Exposure.Since}
	}

	// Find out whether its current leader was already in office at that time.
	leaderStart := leaderSince(info)
	hasSameLeaderSince := leaderStart.Add(stream.ClockTolerance).Before(lastSafe.Since)

	// If we have checked this consumer before, then that check is the last safe point. It noted when the leader took
	// office, so we can compare exactly.
	if checked, wasChecked := d.consumers[info.Name]; wasChecked {
		lastSafe.After = checked.after
		hasSameLeaderSince = leaderStart.Equal(checked.leaderSince)
	}

	// Nothing was skipped if a good node has led the consumer ever since.
	if hasSameLeaderSince && !leaderStart.IsZero() && info.Cluster.Leader != d.Node {
		return nil
	}

	// Intersect the lost ranges with the part of the stream that the consumer has passed since.
	until := info.Delivered.Stream
	if reached, known := d.Exposure.Reached[info.Name]; known { // the damaged server has stopped, and the consumer had only got this far by then
		until = min(until, reached)
	}
	for _, lost := range d.Exposure.Lost {
		r := storecheck.SeqRange{First: max(lost.First, lastSafe.After+1), Last: min(lost.Last, until)}
		if r.First <= r.Last {
			skipped = append(skipped, r)
		}
	}
	return skipped
}

// recoverSkipped makes up for the messages in skipped, which a consumer may have missed because of a corrupt replica.
// It uses the first remedy that applies:
//  1. If the consumer can be rewound, it goes back to the first of those messages.
//  2. If it is a queue, each of those jobs gets a dead letter, so that somebody can retry it.
//  3. Otherwise the loss is only logged, and recorded in d.skipped.
//
// It returns the sequence number up to which the consumer needs no further check.
func (s *Service) recoverSkipped(
	ctx context.Context, api serverAPI, d *Damage, info *jetstream.ConsumerInfo, skipped []storecheck.SeqRange,
) (safeThrough uint64, err error) {
	streamInfo, err := api.streamInfo(ctx, d.Room)
	if err != nil {
		return 0, err
	}
	hasLeader := streamInfo.Cluster != nil && streamInfo.Cluster.Leader != ""
	isLeaderDamaged := hasLeader && d.IsInUse && streamInfo.Cluster.Leader == d.Node
	if !hasLeader || isLeaderDamaged {
		return 0, errDamagedLeader // a leader with the corrupt files would not find the lost messages either
	}

	// Go through the skipped messages that match the consumer's filters. All three remedies need the first of them.
	// Remedy 2 needs every one, and is carried out right here.
	id, isQueue := parseQueueID(info.Stream, info.Name)
	firstSkipped := uint64(0)
	err = eachMessageInRanges(ctx, api, d.Room, info, skipped, func(seq uint64) (more bool, err error) {
		if firstSkipped == 0 || seq < firstSkipped {
			firstSkipped = seq
		}
		if canRewind(info) || !isQueue {
			return false, nil // remedy 1 or 3, so go on to the next range
		}
		_, err = s.storeDeadLetter(ctx, api, id, filtersOf(info.Config), jobFailure{seq: seq, reason: reasonSkipped})
		return true, err
	})
	safeThrough = finishedThrough(info) // the consumer has finished everything up to here

	// If firstSkipped is 0, none of the messages was meant for this consumer.
	if err != nil || firstSkipped == 0 {
		return safeThrough, err
	}

	log := s.cfg.Log.With("room", d.Room, "consumer", info.Name, "seq", firstSkipped)
	switch {
	case canRewind(info):
		// Remedy 1. A rewind forgets which messages are in progress, so go back to the first unfinished one if that is
		// earlier.
		safeThrough = min(safeThrough, firstSkipped-1)
		if err = rewind(ctx, api, d.Room, info, safeThrough+1); err == nil {
			repeats := stream.Skipped(streamInfo.Config).CountOutside(safeThrough+1, info.Delivered.Stream)
			log.Warn("a consumer goes back to a message that a damaged replica may have skipped", "repeats", repeats)
		}
	case isQueue: // remedy 2, done above
		log.Error("jobs that a damaged replica may have skipped have become dead letters")
	default: // remedy 3
		d.skipped[info.Name] = firstSkipped
		log.Error("a damaged replica may have skipped messages of a consumer that cannot go back")
	}
	return safeThrough, err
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

// eachMessageInRanges calls do for each stored message in ranges that is meant for the consumer info, going by its filters and
// start time. If do returns false, it skips the rest of that range.
func eachMessageInRanges(
	ctx context.Context, api serverAPI, room bus.RoomID, info *jetstream.ConsumerInfo, ranges []storecheck.SeqRange,
	do func(seq uint64) (more bool, err error),
) error {
	filters := filtersOf(info.Config)
	if len(filters) == 0 {
		filters = []string{">"}
	}

	for _, r := range ranges {
		for seq := r.First; ; {
			m, err := api.nextJob(ctx, room, filters, seq)
			if err != nil {
				return err
			}
			if m == nil || m.Seq > r.Last {
				break
			}

			seq = m.Seq + 1
			if m.Time.Before(startTime(info)) {
				continue
			}
			more, err := do(m.Seq)
			if err != nil {
				return err
			}
			if !more {
				break
			}
		}
	}
	return nil
}
