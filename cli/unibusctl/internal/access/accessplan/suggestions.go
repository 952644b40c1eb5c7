package accessplan

import (
	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
)

func (p *planner) suggestRoom(roomID bus.RoomID) string {
	return accessfile.SuggestName(roomID, p.rooms)
}

// suggestUser is like SuggestName, for a username. It compares the name with every user, so it stops suggesting once
// there are many problems.
func (p *planner) suggestUser(username bus.Handle) string {
	if len(p.problems) >= maxExplainedProblems {
		return ""
	}
	return accessfile.SuggestName(username, p.users)
}
