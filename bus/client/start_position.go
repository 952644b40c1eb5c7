package client

import (
	"time"
)

// StartPosition is the position in a room at which a subscription begins. The zero value is
// FromNow.
type StartPosition struct {
	seq  uint64
	at   time.Time
	kind startKind
}

type startKind int

const (
	fromNow startKind = iota
	fromStart
	fromSequence
	fromTime
)

// FromNow starts with the next message.
func FromNow() StartPosition { return StartPosition{} }

// FromStart starts with the oldest message that a durable room stores.
func FromStart() StartPosition { return StartPosition{kind: fromStart} }

// FromSequence starts with message seq of a durable room. Room.Subscribe returns a bus.Conflict error if the room has
// not reached seq-1. The position stays valid if the room is restored from a backup.
func FromSequence(seq uint64) StartPosition {
	return StartPosition{seq: max(seq, 1), kind: fromSequence}
}

// FromCursor continues in a durable room after a restart of the application. next and at are Message.Next and
// Message.Time of the last message that the application has processed. Unlike FromSequence, it also works if the room
// has reused sequence numbers meanwhile: see Client.RewindCursor.
func FromCursor(next uint64, at time.Time) StartPosition {
	return StartPosition{seq: max(next, 1), at: at, kind: fromSequence}
}

// FromTime starts with the first message that a durable room stored at t or later.
func FromTime(t time.Time) StartPosition { return StartPosition{at: t, kind: fromTime} }
