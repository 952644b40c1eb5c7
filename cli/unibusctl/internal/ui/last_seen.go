package ui

import (
	"context"
	"time"

	"unibus.internal/bus"
)

// loadUsersLastSeen returns the latest known activity of users, by nkey. The API reports it only for login tokens, for
// single sign-on, and for the members of rooms that the caller owns, so a user may have been active more recently.
func (s *server) loadUsersLastSeen(ctx context.Context, users []bus.UserInfo) map[string]*time.Time {
	seen := map[string]*time.Time{}
	record := func(nkey string, at *time.Time) {
		if at != nil && (seen[nkey] == nil || at.After(*seen[nkey])) {
			seen[nkey] = at
		}
	}

	for _, u := range users {
		if u.Account != nil {
			record(u.NKey, &u.Account.SeenAt)
		}
	}

	// On an error, the times just aren't shown.
	tokens, _ := s.API.LoginTokens(ctx, "" /* all users */)
	for _, t := range tokens {
		record(t.NKey, t.LastUsed)
	}
	rooms := s.manager.ownedRooms()
	for _, id := range rooms[:min(len(rooms), maxPresenceRooms)] {
		report, _ := s.API.Presence(ctx, id)
		for _, m := range report.Members {
			record(m.NKey, m.LastSeen)
		}
	}
	return seen
}

// ownedRooms returns the rooms of which the user is an owner.
func (rm *roomManager) ownedRooms() (rooms []bus.RoomID) {
	rm.mu.Lock()
	defer rm.mu.Unlock()
	if rm.me == nil {
		return nil
	}

	for _, g := range rm.me.Rooms {
		if g.Role == bus.Owner {
			rooms = append(rooms, g.Room)
		}
	}
	return rooms
}
