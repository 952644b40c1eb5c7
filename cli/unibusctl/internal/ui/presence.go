package ui

import (
	"context"
	"slices"

	"unibus.internal/bus"
)

// presenceSection is what an owner sees of the presence of a room's members.
type presenceSection struct {
	Members map[string]bus.MemberPresence `json:"members"` // by nkey
	Silent  []string                      `json:"silent"`
}

func (rm *roomManager) isOwner(id bus.RoomID) bool {
	rm.mu.Lock()
	defer rm.mu.Unlock()
	return rm.me != nil && slices.ContainsFunc(rm.me.Rooms, func(g bus.RoomGrant) bool { return g.Room == id && g.Role == bus.Owner })
}

// loadPresence returns the presence of a room's members. It is empty if the user is no owner, or the cluster is too old.
func (s *server) loadPresence(ctx context.Context, id bus.RoomID) (any, error) {
	out := presenceSection{Members: map[string]bus.MemberPresence{}, Silent: []string{}}
	if !s.manager.isOwner(id) {
		return out, nil
	}
	report, err := s.API.Presence(ctx, id)
	if code := bus.CodeOf(err); code == bus.NotFound || code == bus.Conflict || code == bus.Forbidden {
		return out, nil
	}
	if err != nil {
		return nil, err
	}
	out.Silent = append(out.Silent, report.Silent...)
	for _, m := range report.Members {
		if m.State == bus.PresenceConnected {
			m.LastSeen = nil // it changes with each poll, and the section is only sent when it has changed
		}
		out.Members[m.NKey] = m
	}
	return out, nil
}

// compareMachines orders people before machines.
func compareMachines(a, b bool) int {
	switch {
	case a == b:
		return 0
	case b:
		return -1
	}
	return 1
}
