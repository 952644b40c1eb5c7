package roomcmd

import (
	"context"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// acceptExistingRoom implements --if-not-exists, after the creation of a room has failed with conflict. If the room
// exists and can serve as the wanted one, it returns a result that says so, and warns of any differences. Otherwise it
// returns an error.
func acceptExistingRoom(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, wanted bus.NewRoom, conflict error) (bus.Change, error) {
	room, err := b.Room(ctx, wanted.Room)
	switch {
	case bus.CodeOf(err) == bus.NotFound: // the room is somebody else's, or the conflict has another cause
		return bus.Change{}, conflict
	case err != nil:
		return bus.Change{}, err
	case room.Status != bus.RoomActive:
		return bus.Change{}, conflict
	case wanted.Encrypted && !room.Encrypted: // a script would go on to send secrets there
		return bus.Change{}, bus.E(bus.Conflict, "room %s exists already, but isn't encrypted", room.Room).
			WithHint("unibusctl room show %s", room.Room)
	}

	var differences []string
	for _, difference := range room.Settings().Compare(wanted.Settings()) {
		if difference.Setting != bus.SettingGrantTo { // room create has no flag for it
			differences = append(differences, string(difference.Setting))
		}
	}
	isWantedOwner := func(m bus.MemberInfo) bool { return m.Role == bus.Owner && cmdutil.MemberMatches(m, wanted.Owner) }
	if wanted.Owner != "" && !slices.ContainsFunc(room.Members, isWantedOwner) {
		differences = append(differences, "owner")
	}
	if len(differences) > 0 {
		a.WarnAlways("room %s wasn't changed, and differs from the flags in: %s. See: %s",
			room.Room, strings.Join(differences, ", "), bus.Command("unibusctl room show %s", room.Room))
	}

	return cmdutil.ExistingRecord("room "+string(room.Room), room.Revision), nil
}
