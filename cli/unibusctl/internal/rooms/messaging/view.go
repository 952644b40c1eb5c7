package messaging

import (
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// defaultTopic is the topic of a message whose sender has not named one.
const defaultTopic = "text"

// Heading returns what a terminal shows before the text of a message. seq is 0 in a plain room.
func Heading(at time.Time, seq uint64, sender, topic string) string {
	heading := term.FormatTime(&at)
	if seq != 0 {
		heading += fmt.Sprintf(" #%d", seq)
	}
	heading += " " + sender
	if topic != defaultTopic {
		heading += " [" + topic + "]"
	}
	return heading + ":"
}

// Receipt returns what a terminal shows for a message that the servers have accepted. seq is 0 in a plain room.
func Receipt(room bus.RoomID, seq uint64) string {
	if seq == 0 {
		return fmt.Sprintf("Published to room %s, for those who are connected.", room)
	}
	return fmt.Sprintf("Stored message #%d in room %s.", seq, room)
}
