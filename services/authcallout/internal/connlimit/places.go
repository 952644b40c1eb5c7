package connlimit

import (
	"time"

	"unibus.internal/bus"
)

// This file counts the places that are taken: by open connections, and by logins that were admitted a moment ago.

// reservationTTL is how long an admitted login keeps its place until its server reports the connection. A client that has given up
// meanwhile is never reported.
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

type place struct {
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
	l.ensureServer(c.Server).take(c.ID, place{holder: h, isOpen: true})
}

// NoteClosed frees the place of a connection.
func (l *Limiter) NoteClosed(c Client) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if s := l.servers[c.Server]; s != nil {
		s.free(c.ID)
	}
}

// reserve takes a place for a login. Without that, all logins of a burst would find the same place free. The caller must hold mu.
func (l *Limiter) reserve(login Login) {
	l.ensureServer(login.Server).take(login.ID, place{holder: login.Holder})
	l.reservations = append(l.reservations, reservation{login.Client, time.Now().Add(reservationTTL)})
}

// expireReservations frees the places of logins that have not become connections. The caller must hold mu.
func (l *Limiter) expireReservations() {
	now := time.Now()
	for len(l.reservations) > 0 && !now.Before(l.reservations[0].expires) {
		c := l.reservations[0].client
		l.reservations = l.reservations[1:]
		if s := l.servers[c.Server]; s != nil && !s.places[c.ID].isOpen {
			s.free(c.ID)
		}
	}
}

func (s *server) take(client uint64, p place) {
	s.free(client)
	s.places[client] = p
	s.byAccount[p.holder.Account]++
	s.byHolder[p.holder]++
}

func (s *server) free(client uint64) {
	p, isTaken := s.places[client]
	if !isTaken {
		return
	}
	delete(s.places, client)
	decrement(s.byAccount, p.holder.Account)
	decrement(s.byHolder, p.holder)
}

func decrement[K comparable](numbers map[K]int, key K) {
	numbers[key]--
	if numbers[key] == 0 {
		delete(numbers, key)
	}
}
