package ui

import (
	"context"

	"unibus.internal/bus"
)

// presenceSection shows a room's owner which members are connected.
type presenceSection struct {
	Members map[string]bus.MemberPresence `json:"members"` // by nkey
	Silent  []string                      `json:"silent"`  // nodes that didn't respond
}

func (rm *roomManager) isOwner(id bus.RoomID) bool {
	grant, _ := rm.grantOf(id)
	return grant.Role == bus.Owner
}

// loadPresence returns which of a room's members are connected. The result is empty if the user doesn't own the room.
func (s *server) loadPresence(ctx context.Context, id bus.RoomID) (any, error) {
	out := presenceSection{Members: map[string]bus.MemberPresence{}, Silent: []string{}}
	if !s.manager.isOwner(id) {
		return out, nil
	}

	report, err := s.API.Presence(ctx, id)

	// The API gives these errors if the room was archived, or the user no longer owns it.
	if code := bus.CodeOf(err); code == bus.NotFound || code == bus.Conflict || code == bus.Forbidden {
		return out, nil
	}
	if err != nil {
		return nil, err
	}

	out.Silent = append(out.Silent, report.Silent...) // the nodes that didn't respond
	for _, m := range report.Members {
		if m.State == bus.PresenceConnected {
			m.LastSeen = nil // it would change with each poll, and the section is resent when it changes
		}
		out.Members[m.NKey] = m
	}
	return out, nil
}

// comparePeopleFirst orders people before machine users.
func comparePeopleFirst(aIsMachine, bIsMachine bool) int {
	switch {
	case aIsMachine == bIsMachine:
		return 0
	case bIsMachine:
		return -1
	}
	return 1
}
