package messaging

import (
	"context"
	"strconv"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/dialog"
)

// warnGap warns the user about a range of messages that will not be delivered.
func warnGap(c Console, g client.Gap) {
	if g.Reason == client.GapLost {
		warnMissed(c, g.Err())
		return
	}
	c.WarnAlways("%v", g.Err())
}

// warnMissed prints a warning that messages were missed. It does so even with --quiet, because nothing else reveals the loss.
func warnMissed(c Console, why error) {
	if c.Invoked().Quiet {
		c.WarnAlways("%v", why)
		return
	}
	c.Warn(why)
}

// parseCursor parses a cursor of the form NEXT@TIME, built from the "next" and "time" fields of the last message that
// an application processed. text is the whole cursor, and next and at are its two parts. The time reveals whether the
// room has since reused sequence numbers: see client.Client.RewindCursor.
func parseCursor(text, next, at string) (From, error) {
	seq, seqErr := strconv.ParseUint(next, 10, 62)
	stored, timeErr := time.Parse(time.RFC3339Nano, at)
	if seqErr != nil || timeErr != nil || seq == 0 {
		return From{}, bus.E(bus.Invalid, "a cursor must be NEXT@TIME, using the next and time fields of the last message you received, "+
			"such as 43@2027-01-31T12:00:00.123456789Z")
	}

	return From{
		text: text, start: client.FromCursor(seq, stored), query: client.MessageQuery{After: seq - 1},
		isCursor: true, at: stored,
	}, nil
}

// historyQuery returns the query for the first page of stored messages at position from. If the room has reused sequence
// numbers after the cursor was taken, the query starts at the first message newer than the cursor, as a subscription does.
func (s *Session) historyQuery(ctx context.Context, id bus.RoomID, from From) (client.MessageQuery, error) {
	if from.at.IsZero() {
		return from.query, nil // without the cursor's time, a restore can't be detected
	}

	ctx, cancel := s.WithTimeout(ctx, dialog.ReadTimeout)
	defer cancel()

	// RewindCursor returns next unchanged unless the room has been restored since.
	next := from.query.After + 1
	rewound, err := s.API.RewindCursor(ctx, id, next, from.at)
	if err != nil || rewound == next {
		return from.query, err
	}

	s.WarnAlways("an older state of room %s was restored: newer messages are lost, and sequence numbers will be reused, starting at %d", id, rewound)
	return client.MessageQuery{After: rewound - 1}, nil
}
