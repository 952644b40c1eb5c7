package roomcmd

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/rooms/memberloss"
)

// This file shows a person at a terminal what a command can't undo, before it runs. Scripts are never asked.

// confirmWarnings prints the warnings, if there are any, and asks the question.
func confirmWarnings(a *cmdutil.App, warnings []string, question string) error {
	if len(warnings) == 0 {
		return nil
	}
	lines := make([]string, len(warnings))
	for i, warning := range warnings {
		lines[i] = "WARNING: " + warning + "."
	}
	return a.ConfirmPlan(lines, question)
}

// accessAfter returns the access to a room that a command would leave a user.
type accessAfter func(ctx context.Context, b cmdutil.Backend, user string) ([]bus.AccessPeriod, error)

func noAccess(context.Context, cmdutil.Backend, string) ([]bus.AccessPeriod, error) { return nil, nil }

// confirmMemberChanges asks the question if the users would lose something permanently.
func confirmMemberChanges(ctx context.Context, a *cmdutil.App, id bus.RoomID, users []string, after accessAfter, question string) error {
	if !cmdutil.IsAttended(a) {
		return nil
	}

	warnings, err := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) (warnings []string, err error) {
		room, err := b.Room(ctx, id)
		if err != nil {
			return nil, err
		}
		for _, user := range users {
			change := memberloss.Change{Room: room.RoomInfo, Member: cmdutil.FindMember(room.Members, user)}
			if change.Member.Status != bus.Present {
				continue
			}
			if change.After, err = after(ctx, b, user); err != nil {
				return warnings, err
			}
			warnings = append(warnings, change.Warnings(ctx, b)...)
		}
		return warnings, nil
	})
	if err != nil && !cmdutil.IsRejection(err) { // the change itself reports a rejection
		warnings = append(warnings, fmt.Sprintf("couldn't check what this change would end: %v", err))
	}
	return confirmWarnings(a, warnings, question)
}

// confirmRoomAdd asks before `room add` takes something from a member permanently.
func confirmRoomAdd(ctx context.Context, a *cmdutil.App, o roomAddOptions) error {
	after := func(ctx context.Context, b cmdutil.Backend, user string) ([]bus.AccessPeriod, error) {
		request, err := buildMemberRequest(ctx, a, b, user, o)
		if err != nil {
			return nil, err
		}
		preview, err := b.PreviewMember(ctx, o.room, user, request.grant)
		return preview.After, err
	}
	question := fmt.Sprintf("change the access of %s to room %s?", strings.Join(o.users, ", "), o.room)
	return confirmMemberChanges(ctx, a, o.room, o.users, after, question)
}

// storageWarnings returns what can't be undone about applying patch to a room.
func storageWarnings(room bus.RoomInfo, patch bus.RoomPatch) (warnings []string) {
	if patch.Durable && !room.Durable {
		return []string{"a durable room can't be made plain again"}
	}
	if patch.Retention == nil || room.Retention == nil {
		return nil
	}

	before, after := room.Retention.WithDefaults(), patch.Retention.WithDefaults()
	if after.Jobs && !before.Jobs {
		warnings = append(warnings, "a job room deletes the messages that its queues have finished, and can't be changed back")
	}
	if isLower(after.MaxAgeSeconds, before.MaxAgeSeconds) || isLower(after.MaxBytes, before.MaxBytes) || isLower(after.MaxMessages, before.MaxMessages) {
		warnings = append(warnings, "the messages that exceed the lower limit are deleted immediately and permanently")
	}
	if room.Status == bus.RoomArchived && isLower(after.ArchivedSeconds, before.ArchivedSeconds) {
		warnings = append(warnings, "the room's messages and files are deleted permanently once it has been archived for that long, "+
			"which may be immediately")
	}
	return warnings
}

// isLower compares two limits, of which 0 means no limit.
func isLower(limit, than int64) bool { return limit != 0 && limit < cmp.Or(than, limit+1) }
