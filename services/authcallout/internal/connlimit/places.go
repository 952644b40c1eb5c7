package connlimit

import (
	"time"

	"unibus.internal/bus"
)

// This file counts the connection slots that are taken: by open connections, and by logins that were admitted a moment
// ago.

// reservationTTL is how long an admitted login keeps its slot until its server reports the connection. A client that
// has given up meanwhile is never reported.
const reservationTTL = 3 * time.Second

// Client identifies a connection, from its login on.
type Client struct {
	Server string // ID of the nats-server
	ID     uint64
}

// Holder is a user in an application account.
type Holder struct {
	Account bus.AppAccount
	User    bus.UserKey
}

// slot is one connection's share of the limits.
type slot struct {
	holder Holder
	isOpen bool // false: it is only reserved
}

type reservation struct {
	client  Client
	expires time.Time
}

// NoteOpened counts a connection that a server has reported.
func (l *Limiter) NoteOpened(c Client, h Holder) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ensureServer(c.Server).takeSlot(c.ID, slot{holder: h, isOpen: true})
}

// NoteClosed frees the slot of a connection.
func (l *Limiter) NoteClosed(c Client) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if s := l.servers[c.Server]; s != nil {
		s.freeSlot(c.ID)
	}
}

// reserve takes a slot for a login. Without that, all logins of a burst would find the same slot free. The caller must
// hold mu.
func (l *Limiter) reserve(login Login) {
	l.ensureServer(login.Server).takeSlot(login.ID, slot{holder: login.Holder})
	l.reservations = append(l.reservations, reservation{login.Client, time.Now().Add(reservationTTL)})
}

// expireReservations frees the slots of logins that have not become connections in time. The caller must hold mu.
func (l *Limiter) expireReservations() {
	now := time.Now()

	// The reservations are sorted oldest first.
	for len(l.reservations) > 0 && !now.Before(l.reservations[0].expires) {
		client := l.reservations[0].client
		l.reservations = l.reservations[1:]

		// Keep the slot if the login has become an open connection.
		if s := l.servers[client.Server]; s != nil && !s.slots[client.ID].isOpen {
			s.freeSlot(client.ID)
		}
	}
}

// takeSlot counts a client's connection or reservation, in place of any that it had.
func (s *server) takeSlot(client uint64, taken slot) {
	s.freeSlot(client)
	s.slots[client] = taken
	s.byAccount[taken.holder.Account]++
	s.byHolder[taken.holder]++
}

// freeSlot stops counting a client's connection or reservation, if it has one.
func (s *server) freeSlot(client uint64) {
	taken, isTaken := s.slots[client]
	if !isTaken {
		return
	}

	delete(s.slots, client)
	decrement(s.byAccount, taken.holder.Account)
	decrement(s.byHolder, taken.holder)
}

// decrement reduces the count for key, and removes the entry when it reaches zero.
func decrement[K comparable](numbers map[K]int, key K) {
	numbers[key]--
	if numbers[key] == 0 {
		delete(numbers, key)
	}
}
