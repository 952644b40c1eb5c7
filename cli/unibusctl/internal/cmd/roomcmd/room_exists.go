package roomcmd

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// acceptExistingRoom implements --if-not-exists, after the creation of a room has failed with conflict. If the room is
// what the command line c asks for, it returns a result that says so. Otherwise it returns an error with the differences.
func acceptExistingRoom(ctx context.Context, c *cli.Context, b cmdutil.Backend, wanted bus.NewRoom, conflict error) (bus.Change, error) {
	room, err := b.Room(ctx, wanted.Room)
	switch {
	case bus.CodeOf(err) == bus.NotFound: // the room is somebody else's, or the conflict has another cause
		return bus.Change{}, conflict
	case err != nil:
		return bus.Change{}, err
	case room.Status != bus.RoomActive:
		return bus.Change{}, conflict
	}

	// Without --owner, the command asks for a room that the caller owns.
	owner := wanted.Owner
	if owner == "" {
		me, err := b.Me(ctx)
		if err != nil {
			return bus.Change{}, err
		}
		owner = string(me.Handle)
	}

	differences := roomDifferences(room.Settings(), wanted.Settings(), c.IsSet)
	if !slices.ContainsFunc(room.Members, func(m bus.MemberInfo) bool { return m.Role == bus.Owner && cmdutil.MemberMatches(m, owner) }) {
		differences = append(differences, owner+" isn't one of its owners (--owner)")
	}
	if len(differences) > 0 {
		return bus.Change{}, bus.E(bus.Conflict, "room %s exists already, but %s", room.Room, strings.Join(differences, ", and ")).
			WithHint("correct the flags or the room: unibusctl room show %s", room.Room)
	}
	return cmdutil.ExistingRecord("room "+string(room.Room), room.Revision), nil
}

// roomDifferences describes how an existing room differs from the wanted one. The kind of room and its encryption always
// count. Other settings count only if hasFlag says that they were given, because owners adjust them later.
func roomDifferences(existing, wanted bus.RoomSettings, hasFlag func(name string) bool) (differences []string) {
	if describeKind(existing) != describeKind(wanted) {
		return []string{fmt.Sprintf("it is %s instead of %s", describeKind(existing), describeKind(wanted))}
	}

	for _, s := range []struct {
		flag             string
		existing, wanted any
	}{
		{"description", fmt.Sprintf("%q", existing.Description), fmt.Sprintf("%q", wanted.Description)},
		{"restrict-queues", existing.RestrictQueues, wanted.RestrictQueues},
		{"max-age", describeAge(existing.Retention.MaxAgeSeconds), describeAge(wanted.Retention.MaxAgeSeconds)},
		{"min-age", describeAge(existing.Retention.MinAgeSeconds), describeAge(wanted.Retention.MinAgeSeconds)},
		{"purge-after", describeAge(existing.Retention.ArchivedSeconds), describeAge(wanted.Retention.ArchivedSeconds)},
		{"max-bytes", existing.Retention.MaxBytes, wanted.Retention.MaxBytes},
		{"max-messages", existing.Retention.MaxMessages, wanted.Retention.MaxMessages},
	} {
		if hasFlag(s.flag) && s.existing != s.wanted {
			differences = append(differences, fmt.Sprintf("its --%s is %v instead of %v", s.flag, s.existing, s.wanted))
		}
	}
	return differences
}

// describeKind returns a phrase such as "a durable room with encryption".
func describeKind(s bus.RoomSettings) string {
	kind := "a plain room"
	switch {
	case s.Retention.State:
		kind = "a state room"
	case s.Retention.Jobs:
		kind = "a job room"
	case s.Durable:
		kind = "a durable room"
	}

	if s.Encrypted {
		return kind + " with encryption"
	}
	return kind
}

// describeAge formats an age as the flags accept it, such as 30d or 10m.
func describeAge(seconds int64) string {
	const day = 24 * 60 * 60
	switch {
	case seconds == 0:
		return "0"
	case seconds%day == 0:
		return fmt.Sprintf("%dd", seconds/day)
	}
	return bus.BriefDuration(time.Duration(seconds) * time.Second)
}
