package client

import (
	"time"
)

// Start is the position in a room at which a subscription begins. The zero value is
// FromNow.
type Start struct {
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
func FromNow() Start { return Start{} }

// FromStart starts with the oldest message that a durable room stores.
func FromStart() Start { return Start{kind: fromStart} }

// FromSequence starts with the message of that sequence number in a durable room.
// Room.Subscribe returns Conflict if the room has never had the message before it.
// This happens after an older state of the room was restored.
func FromSequence(seq uint64) Start { return Start{seq: max(seq, 1), kind: fromSequence} }

// FromPlace continues in a durable room after a restart of the program. next and at
// are Message.Next and Message.Time of the last message that the program has
// processed. Unlike FromSequence, it also works if an older state of the room was
// restored meanwhile.
func FromPlace(next uint64, at time.Time) Start {
	return Start{seq: max(next, 1), at: at, kind: fromSequence}
}

// FromTime starts with the first message that a durable room stored at t or later.
func FromTime(t time.Time) Start { return Start{at: t, kind: fromTime} }
