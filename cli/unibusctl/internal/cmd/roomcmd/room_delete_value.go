package roomcmd

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/internal/wording"
)

// deleteValueTimeout allows for a topic on which each host of a fleet has a value. Each value is
// deleted by a separate change.
const deleteValueTimeout = 10 * time.Minute

func roomDeleteValueCommand(a *cmdutil.App) *cli.Command {
	var id bus.RoomID
	var topic string
	return &cli.Command{
		Name: "delete-value", ArgsUsage: "ROOM TOPIC", Usage: "delete the value of a topic in a state room",
		Description: "Deletes a topic's value from a state room (one that keeps each sender's latest message per topic). Every\n" +
			"sender's message on TOPIC is deleted, so that an older value can't reappear.\n\n" +
			"Only room owners and admins can delete other users' values. If the command is interrupted, run it again.\n\n" +
			"   unibusctl room delete-value config feature.x --yes",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&id, bus.ParseRoomID), cmdutil.ParseInto(&topic, bus.ParseTopic)),
		Action: func(c *cli.Context) error { return runRoomDeleteValue(c.Context, a, id, topic) },
	}
}

// runRoomDeleteValue asks for confirmation, and then deletes every sender's message on a topic of a state room.
func runRoomDeleteValue(ctx context.Context, a *cmdutil.App, id bus.RoomID, topic string) error {
	if err := a.Confirm(fmt.Sprintf("delete the value of topic %s in room %s permanently?", topic, id)); err != nil {
		return err
	}

	return cmdutil.WithMemberClient(a, "only members can read a room's values", func(m cmdutil.MemberClient) error {
		ctx, cancel := a.WithTimeout(ctx, deleteValueTimeout)
		defer cancel()
		deleted, err := m.API.DeleteValue(ctx, id, topic)

		// Warn about nodes that were down and so still have the messages on disk, even if the deletion failed partway.
		var unerasedNodes []string
		for _, change := range deleted {
			unerasedNodes = append(unerasedNodes, change.UnerasedOn...)
		}
		slices.Sort(unerasedNodes)
		warnUnerased(a, slices.Compact(unerasedNodes))
		if err != nil {
			return err
		}

		result := map[string]any{"room": id, "topic": topic, "deleted": len(deleted)}
		if len(deleted) == 0 {
			return a.PrintResult(result, "Topic %s in room %s has no value.", topic, id)
		}
		err = a.PrintResult(result, "Deleted the value of topic %s in room %s (%s).", topic, id, wording.Pluralize(len(deleted), "message"))
		if err != nil {
			return err
		}

		// Confirming the last change also confirms the room's earlier ones.
		return cmdutil.CheckConfirmed(deleted[len(deleted)-1], "unibusctl status")
	})
}

// warnUnerased warns about nodes that may still have deleted messages on disk.
func warnUnerased(a *cmdutil.App, nodes []string) {
	for _, node := range nodes {
		a.Infof("node %s was down, so the deleted data may still be on its disk. When the node is back, run: %s", node,
			bus.Command("unibusctl cluster refill %s --anyway", node))
	}
}
