package compare

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/history"
	"unibus.internal/bus/replica"
	"unibus.internal/bus/rescue"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// findLosses sets Lost in each comparison of a room's stream that has a gap explained by neither retention nor a deletion. All
// replicas agree on such a gap, so it can be recognized only from the room's record of its retention and deletions.
func findLosses(ctx context.Context, ops, membership *nats.Conn, all []replica.Comparison) error {
	if !slices.ContainsFunc(all, func(c replica.Comparison) bool {
		return len(c.Gaps) > 0 && strings.HasPrefix(c.Stream, bus.RoomStream(""))
	}) {
		return nil
	}
	rooms, err := rescue.UnpurgedRooms(ctx, ops) // reload, because messages may have been deleted during the comparison
	if err != nil {
		return err
	}
	var errs []error
	for _, room := range rooms {
		i := slices.IndexFunc(all, func(c replica.Comparison) bool { return c.Stream == bus.RoomStream(room.ID) })
		if i < 0 || describeLoss(room, all[i].Gaps, 0) == "" {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, nodes.StreamsTimeout)
		s, err := stream.Find(limited, stream.JetStream(membership), all[i].Stream)
		cancel()
		if err != nil {
			errs = append(errs, bus.E(bus.Unavailable, "room %s has a gap, and its retention is not known: %w", room.ID, err))
			continue
		}
		all[i].Lost = describeLoss(room, all[i].Gaps, s.CachedInfo().State.FirstSeq)
	}
	return errors.Join(errs...)
}

// describeLoss describes in one line the gaps of a room that neither retention nor a deletion
// explains, or returns "". oldest is the first sequence number of its stream.
func describeLoss(room bus.Room, gaps [][2]uint64, oldest uint64) string {
	if room.Retention.IsSparse() { // its gaps are replaced values or finished jobs
		return ""
	}
	const maxNamed = 3
	var ranges []string
	count := uint64(0)
	for _, gap := range gaps {
		for _, lost := range history.Unexplained(history.Gap{First: gap[0], Last: gap[1]}, oldest, room.Hidden) {
			count += lost.Last - lost.First + 1
			if lost.First == lost.Last {
				ranges = append(ranges, fmt.Sprint(lost.First))
			} else {
				ranges = append(ranges, fmt.Sprintf("%d to %d", lost.First, lost.Last))
			}
		}
	}
	if count == 0 {
		return ""
	}
	if len(ranges) > maxNamed {
		ranges = append(ranges[:maxNamed], "and more")
	}
	return fmt.Sprintf("room %s has lost %d messages on all nodes: %s", room.ID, count, strings.Join(ranges, ", "))
}
