package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/talk"
)

func roomMoveCommand(a *app) *cli.Command {
	var from, to bus.RoomID
	return &cli.Command{
		Name: "move", ArgsUsage: "ROOM NEW", Usage: "take the members and the description of a room into another one",
		Description: "For what a room cannot become, such as an encrypted one. Make NEW first. Its members get the roles that\n" +
			"they have in ROOM, as with room add. Hooks stay behind, and so does whoever is there through a company\n" +
			"group or --grant-to. ROOM tells everybody where to go, and stays open until you archive it.\n" +
			"Repeat an interrupted command.\n\n" +
			"   unibusctl room create vault --durable --encrypted\n   unibusctl room move ops vault",
		Before: parseArgs(into(&from, bus.ParseRoomID), into(&to, bus.ParseRoomID)),
		Action: func(c *cli.Context) error { return runRoomMove(c.Context, a, from, to) },
	}
}

// moving returns what a member gets in the new room, or why they get nothing. A role that ends
// with something else would outlive it there.
func moving(m bus.MemberInfo) (grant bus.MemberGrant, stays string) {
	switch {
	case m.Hook != "":
		return grant, "a hook belongs to its room"
	case m.ByGroup:
		return grant, "they are here through a group of their company account"
	case m.Afterwards != "":
		return bus.MemberGrant{Role: m.Afterwards}, ""
	case m.Through != "":
		return grant, fmt.Sprintf("they are here only as a member of room %s", m.Through)
	}
	return bus.MemberGrant{Role: m.Role, ExpiresAt: m.ExpiresAt}, ""
}

// runRoomMove puts up the sign last, so that whoever follows it is in the new room.
func runRoomMove(ctx context.Context, a *app, from, to bus.RoomID) error {
	var old, is bus.RoomDetail
	if err := a.readBackend(ctx, func(ctx context.Context, b backend) (err error) {
		if old, err = b.Room(ctx, from); err == nil {
			is, err = b.Room(ctx, to)
		}
		return err
	}); err != nil {
		return err
	}
	for _, m := range old.Members {
		grant, stays := moving(m)
		if stays != "" {
			a.Say("WARNING: %s is not taken along: %s", m.Called(), stays)
		}
		if m.UserStatus != bus.Active || grantOf(is.Members, m.NKey).Role.Rank() >= grant.Role.Rank() {
			continue
		}
		if err := changeMembers(ctx, a, to, []string{m.NKey}, func(ctx context.Context, b backend, user string) (bus.Change, error) {
			return admitMember(ctx, a, b, to, user, grant)
		}); err != nil {
			return err
		}
	}
	a.Say("room %s stays open until: %s", from, bus.Command("unibusctl room archive %s", from))
	sign := fmt.Sprintf("moved to room %s", to)
	if strings.HasPrefix(old.Description, sign) {
		return nil
	}
	describe := func(id bus.RoomID, text string) error {
		text = string([]rune(text)[:min(200, len([]rune(text)))])
		return a.makeChange(ctx, func(ctx context.Context, b backend) (bus.Change, error) {
			return b.PatchRoom(ctx, id, bus.RoomPatch{Description: &text})
		})
	}
	if old.Description != "" && is.Description == "" {
		if err := describe(to, old.Description); err != nil {
			return err
		}
	}
	said := talks(a, func(t *talk.Talk) error {
		text := fmt.Sprintf("this room has moved to room %s. If you are not in it yet: %s", to, bus.Command("unibusctl room accept %s", to))
		return t.Tell(ctx, from, client.Outgoing{Topic: "moved", Data: []byte(text)})
	})
	return cmp.Or(said, describe(from, strings.TrimSuffix(sign+": "+old.Description, ": ")))
}
