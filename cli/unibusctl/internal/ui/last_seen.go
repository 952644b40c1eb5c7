package ui

import (
	"context"
	"maps"
	"time"

	"unibus.internal/bus"
)

// userActivity says who is connected, and when others last were. It is a section of its own, so that a login doesn't send
// the whole list of users to the browser again.
type userActivity struct {
	Connected map[string]bool `json:"connected"` // by nkey
	LastSeen  lastSeenTimes   `json:"last_seen"` // of those who aren't connected
	Missing   []string        `json:"missing"`   // nodes that didn't respond, so that their connections are unknown
}

// lastSeenTimes has the latest known activity of users, by nkey.
type lastSeenTimes map[string]*time.Time

func (seen lastSeenTimes) add(nkey string, at *time.Time) {
	if at != nil && (seen[nkey] == nil || at.After(*seen[nkey])) {
		seen[nkey] = at
	}
}

// loadUserActivity returns who is connected, and when the others were last seen. The API reports the latter only for
// login tokens and for the members of rooms that the caller owns, so a user may have been active more recently.
func (s *server) loadUserActivity(ctx context.Context) (any, error) {
	open, err := s.API.WhoIsConnected(ctx, bus.ConnectionQuery{})
	if err != nil {
		return nil, err
	}

	activity := userActivity{
		Connected: map[string]bool{}, LastSeen: s.loadLastSeenInRooms(ctx, s.manager.ownedRooms()), Missing: append([]string{}, open.Missing...),
	}
	for nkey, at := range s.loadLastTokenUse(ctx) {
		activity.LastSeen.add(nkey, at)
	}
	for _, c := range open.Connections {
		activity.Connected[c.NKey] = true
	}
	maps.DeleteFunc(activity.LastSeen, func(nkey string, _ *time.Time) bool { return activity.Connected[nkey] })
	return activity, nil
}

// loadLastTokenUse returns when each user last used a login token. Creating or revoking a token doesn't change that.
func (s *server) loadLastTokenUse(ctx context.Context) lastSeenTimes {
	seen, _ := reuseList(ctx, listKey{name: "token use"}, onConnections, func() (lastSeenTimes, error) { // on an error, the times just aren't shown
		tokens, err := s.Client.LoginTokens(ctx, "" /* all users */)
		seen := lastSeenTimes{}
		for _, t := range tokens {
			seen.add(t.NKey, t.LastUsed)
		}
		return seen, err
	})
	return seen
}

// loadLastSeenInRooms returns when the members of up to maxPresenceRooms rooms were last seen. The user must own the rooms.
func (s *server) loadLastSeenInRooms(ctx context.Context, rooms []bus.RoomID) lastSeenTimes {
	seen := lastSeenTimes{}
	for _, id := range rooms[:min(len(rooms), maxPresenceRooms)] {
		report, _ := reuseList(ctx, listKey{"presence", id}, onAccess|onConnections, // on an error, the times just aren't shown
			func() (bus.RoomPresence, error) { return s.API.Presence(ctx, id) })
		for _, m := range report.Members {
			seen.add(m.NKey, m.LastSeen)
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
