package backup

import (
	"context"
	"fmt"
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/rescue"
	"unibus.internal/internal/natsd/stream"
)

// FindKeylessRooms returns the active encrypted rooms for which neither the backup nor the cluster has a key. That
// happens to a room which was created after the backup, because the nodes' state backups don't contain room keys.
func (r *Restorable) FindKeylessRooms(ctx context.Context, nc *nats.Conn) (keyless []bus.RoomID, _ error) {
	isInBackup := map[bus.RoomID]bool{}
	for _, record := range r.snap.Part(rescue.PartRoomKeys).Records {
		room, _, _ := strings.Cut(record.Key, ".")
		isInBackup[bus.RoomID(room)] = true
	}

	for _, room := range r.snap.UnpurgedRooms() {
		if !room.Encrypted || room.Status == bus.RoomArchived || isInBackup[room.ID] {
			continue
		}
		inCluster, err := stream.Subjects(ctx, nc, stream.Name(stream.RoomKeys), stream.Subject(stream.RoomKeys, string(room.ID)+".*"))
		if err != nil {
			return nil, fmt.Errorf("cannot look for the keys of room %s: %w", room.ID, err)
		}
		if len(inCluster) == 0 {
			keyless = append(keyless, room.ID)
		}
	}
	return keyless, nil
}
