package compare

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/history"
)

// markMessagesLostEverywhere looks for room messages that are lost on all nodes, and describes them in the Lost field
// of the room's comparison. All replicas have the same gap in that case, so the loss can be recognized only by checking
// the gap against the room's retention and its record of deleted messages.
func markMessagesLostEverywhere(ctx context.Context, opsConn, roomsConn *nats.Conn, comparisons []replica.Comparison) error {
	// There is nothing to do unless a room's stream has a gap. RoomStream("") is the prefix of those streams' names.
	if !slices.ContainsFunc(comparisons, func(c replica.Comparison) bool {
		return len(c.Gaps) > 0 && strings.HasPrefix(c.Stream, protocol.RoomStream(""))
	}) {
		return nil
	}

	rooms, err := rescue.UnpurgedRooms(ctx, opsConn) // reload, because messages may have been deleted during the comparison
	if err != nil {
		return err
	}

	var errs []error
	for _, room := range rooms {
		// Skip the room if its deletions and restores explain all the gaps. A first sequence of 0 leaves retention out of that
		// check.
		i := slices.IndexFunc(comparisons, func(c replica.Comparison) bool { return c.Stream == protocol.RoomStream(room.ID) })
		if i < 0 || describeLoss(room, comparisons[i], 0) == "" {
			continue
		}

		// Retention explains gaps before the stream's current first sequence, so look that up.
		findCtx, cancel := context.WithTimeout(ctx, nodes.StreamsTimeout)
		roomStream, err := stream.Find(findCtx, stream.JetStream(roomsConn), comparisons[i].Stream)
		cancel()
		if err != nil {
			errs = append(errs, bus.E(bus.Unavailable, "room %s has a gap, and its retention is not known: %w", room.ID, err))
			continue
		}
		comparisons[i].Lost = describeLoss(room, comparisons[i], roomStream.CachedInfo().State.FirstSeq)
	}
	return errors.Join(errs...)
}

// describeLoss returns a one-line description of the gaps in a room's stream that retention, deletions and restores don't
// explain, or "" if there are none. firstSeq is the stream's first sequence; retention explains anything before it.
// room.Hidden lists the deleted messages.
func describeLoss(room bus.Room, comparison replica.Comparison, firstSeq uint64) string {
	if room.Retention.IsSparse() { // the room keeps only the latest values or unfinished jobs, so gaps are normal
		return ""
	}

	const maxListedRanges = 3
	var ranges []string
	lostCount := uint64(0)
	explained := room.Hidden.Union(comparison.Skipped)
	for _, gap := range comparison.Gaps {
		for _, lost := range history.Unexplained(history.Gap{First: gap[0], Last: gap[1]}, firstSeq, explained) {
			lostCount += lost.Last - lost.First + 1
			if lost.First == lost.Last {
				ranges = append(ranges, fmt.Sprint(lost.First))
			} else {
				ranges = append(ranges, fmt.Sprintf("%d to %d", lost.First, lost.Last))
			}
		}
	}

	if lostCount == 0 {
		return ""
	}
	if len(ranges) > maxListedRanges {
		ranges = append(ranges[:maxListedRanges], "and more")
	}
	return fmt.Sprintf("room %s has lost %d messages on all nodes: %s", room.ID, lostCount, strings.Join(ranges, ", "))
}
