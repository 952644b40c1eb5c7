package messaging

import (
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/wording"
)

// defaultTopic is the topic of a message whose sender has not named one.
const defaultTopic = "text"

// Heading returns the text that a terminal shows before a message. seq is 0 in a room that doesn't store messages.
func Heading(at time.Time, seq uint64, sender, topic string) string {
	heading := wording.FormatTime(&at)
	if seq != 0 {
		heading += fmt.Sprintf(" #%d", seq)
	}
	heading += " " + sender
	if topic != defaultTopic {
		heading += " [" + topic + "]"
	}
	return heading + ":"
}

// Receipt returns what a terminal shows for a message that the servers have accepted. seq is 0 in a room that doesn't
// store messages.
func Receipt(room bus.RoomID, seq uint64) string {
	if seq == 0 {
		return fmt.Sprintf("Published to room %s, for those who are connected.", room)
	}
	return fmt.Sprintf("Stored message #%d in room %s.", seq, room)
}
