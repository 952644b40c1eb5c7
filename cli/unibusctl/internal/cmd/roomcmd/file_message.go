package roomcmd

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// fileTopic is the topic of the message with which the web UI announces an upload.
const fileTopic = "file"

// announcesFile reports whether message seq of a room announces a file. It returns false if the user can't read the
// message, as with --direct or for an admin who isn't a member.
func announcesFile(ctx context.Context, b cmdutil.Backend, id bus.RoomID, seq uint64) bool {
	reader, canRead := b.(interface {
		Messages(context.Context, bus.RoomID, client.MessageQuery) ([]bus.StoredMessage, uint64, error)
	})
	if !canRead {
		return false
	}

	page, _, err := reader.Messages(ctx, id, client.MessageQuery{After: seq - 1, Limit: 1})
	return err == nil && len(page) > 0 && page[0].Seq == seq && page[0].Topic == fileTopic
}
