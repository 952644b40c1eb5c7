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

// This file deals with the queues and durable consumers of a room whose replica on this node is damaged. The leader of a
// consumer reads its own node's replica, and passes over what it cannot read. No server remembers which messages it has
// delivered, so a consumer that may have passed a lost message goes back to it.

// reasonSkipped is the reason in the dead letter of a job that a queue may have skipped, and to which it cannot go back.
const reasonSkipped = "possibly skipped: a disk was damaged"

// Damage is a damaged replica of a room, and the progress of CheckSkips with it.
type Damage struct {
	Room      bus.RoomID
	Node      string               // that has the replica
	IsInUse   bool                 // its server still reads the damaged files
	Successor string               // a node with a good replica, or ""
	Exposure  *storecheck.Exposure // nil if nothing says which messages are lost

	consumers map[string]checkedConsumer
	skipped   map[string]uint64 // by consumer that cannot go back: the first message that it may have skipped
}

// checkedConsumer records up to which message, and under which leader, a consumer is known to have skipped nothing.
type checkedConsumer struct {
	after       uint64
	leaderSince time.Time
	isFinal     bool // the damaged files were no longer in use
}

// Skipped says which durable consumers may have skipped messages for good. It is "" if none has.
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

// CheckSkips moves the leaders of a room's consumers away from a damaged replica, and rewinds each consumer that may have
// skipped a message there. It reports whether that work is over, and must be called again until then.
func (s *Service) CheckSkips(ctx context.Context, d *Damage) (done bool) {
	api := s.api.Load()
	if api == nil || (d.IsInUse && d.Successor == "") { // no other replica is better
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
	done = !d.IsInUse
	for _, name := range names {
		if !d.consumers[name].isFinal {
			err := s.checkConsumer(ctx, *api, d, name)
			done = done && (err == nil || isGone(err))
		}
	}
	return done
}

var errDamagedLeader = errors.New("the damaged replica still leads")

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
	if d.Exposure == nil || info.Config.Durable == "" {
		return nil
	}
	checked := checkedConsumer{after: finishedThrough(info), leaderSince: leaderSince(info), isFinal: !d.IsInUse}
	if passed := d.passedRanges(info); len(passed) > 0 {
		if checked.after, err = s.recoverSkipped(ctx, api, d, info, passed); err != nil {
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

// passedRanges returns the lost messages that a consumer has passed while the damaged node may have led it.
func (d *Damage) passedRanges(info *jetstream.ConsumerInfo) (passed []storecheck.SeqRange) {
	cursor, known := d.Exposure.Consumers[info.Name]
	if !known {
		cursor = storecheck.Cursor{After: subtract(info.Config.OptStartSeq, 1), Since: d.Exposure.Since}
	}
	since := leaderSince(info)
	hasKeptLeader := since.Add(stream.ClockTolerance).Before(cursor.Since)
	if checked, again := d.consumers[info.Name]; again {
		cursor.After = checked.after
		hasKeptLeader = since.Equal(checked.leaderSince)
	}
	if hasKeptLeader && !since.IsZero() && info.Cluster.Leader != d.Node {
		return nil
	}
	until := info.Delivered.Stream
	if reached, known := d.Exposure.Reached[info.Name]; known {
		until = min(until, reached)
	}
	for _, lost := range d.Exposure.Lost {
		r := storecheck.SeqRange{First: max(lost.First, cursor.After+1), Last: min(lost.Last, until)}
		if r.First <= r.Last {
			passed = append(passed, r)
		}
	}
	return passed
}

// recoverSkipped makes up for the messages of a consumer in these ranges. It returns the sequence number up to which the
// consumer has then skipped nothing.
func (s *Service) recoverSkipped(
	ctx context.Context, api serverAPI, d *Damage, info *jetstream.ConsumerInfo, passed []storecheck.SeqRange,
) (after uint64, err error) {
	var room jetstream.StreamInfo
	if err := api.call(ctx, "STREAM.INFO."+bus.RoomStream(d.Room), nil, &room); err != nil {
		return 0, err
	}
	hasLeader := room.Cluster != nil && room.Cluster.Leader != ""
	isLeaderDamaged := hasLeader && d.IsInUse && room.Cluster.Leader == d.Node
	if !hasLeader || isLeaderDamaged {
		return 0, errDamagedLeader // a leader with the damaged files would not find the lost messages either
	}
	id, isQueue := parseQueueID(info.Stream, info.Name)
	first := uint64(0)
	err = eachMessage(ctx, api, d.Room, info, passed, func(seq uint64) (more bool, err error) {
		if first == 0 || seq < first {
			first = seq
		}
		if canRewind(info) || !isQueue {
			return false, nil
		}
		_, err = s.storeDeadLetter(ctx, api, id, filtersOf(info.Config), jobFailure{seq: seq, reason: reasonSkipped})
		return true, err
	})
	after = finishedThrough(info)
	if err != nil || first == 0 {
		return after, err
	}
	log := s.cfg.Log.With("room", d.Room, "consumer", info.Name, "seq", first)
	switch {
	case canRewind(info):
		after = min(after, first-1) // a reset forgets the unfinished messages
		if err = rewind(ctx, api, d.Room, info, after+1); err == nil {
			log.Warn("a consumer goes back to a message that a damaged replica may have skipped", "repeats", info.Delivered.Stream-after)
		}
	case isQueue:
		log.Error("jobs that a damaged replica may have skipped have become dead letters")
	default:
		d.skipped[info.Name] = first
		log.Error("a damaged replica may have skipped messages of a consumer that cannot go back")
	}
	return after, err
}

// rewind makes a consumer continue at message seq, or at its configured start if that is later. The server refuses a
// position before that start, and the ack floor of a new consumer can lie there.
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

// startTime returns the time of the oldest message that a consumer can have been meant to get.
func startTime(info *jetstream.ConsumerInfo) time.Time {
	switch policy := info.Config.DeliverPolicy; {
	case info.Config.OptStartTime != nil:
		return *info.Config.OptStartTime
	case policy == jetstream.DeliverNewPolicy, policy == jetstream.DeliverLastPolicy:
		return info.Created.Add(-stream.ClockTolerance)
	}
	return time.Time{}
}

// eachMessage calls do with the stored messages in each range that are meant for a consumer, until do wants no more of
// that range.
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
