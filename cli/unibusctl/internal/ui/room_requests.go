package ui

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
)

// accessRequestInterval is how often a page asks for new access requests, which nothing announces.
const accessRequestInterval = 10 * time.Second

// temporaryAccessRequest asks for a role in a room.
type temporaryAccessRequest struct {
	Room  bus.RoomID   `json:"room"`
	Role  bus.RoomRole `json:"role"`
	Hours int          `json:"for"`  // how long the access lasts
	Text  string       `json:"text"` // the reason
}

// requestAccess requests temporary access to a room. It reports whether the user is known to have the role afterwards,
// as after an automatic approval.
func requestAccess(ctx context.Context, s *server, in temporaryAccessRequest) (hasRole bool, err error) {
	request := bus.AccessRequest{Room: in.Room, Role: in.Role, Seconds: int64(in.Hours) * 3600, Why: in.Text}
	if err := request.Validate(); err != nil {
		return false, err
	}
	if _, err := s.API.RequestAccess(ctx, request); err != nil {
		return false, err
	}

	_, _ = s.manager.refreshMe(ctx) // the request is made even if this fails
	grant, isMember := s.manager.grantOf(in.Room)
	return isMember && grant.Role.Rank() >= in.Role.Rank(), nil
}

// loadAccessRequests returns the pending access requests that the user may decide.
func (s *server) loadAccessRequests(ctx context.Context) (any, error) {
	decidable := []bus.AccessRequestInfo{}
	isAdmin := s.manager.isAdmin()
	if !isAdmin && !s.manager.ownsAnyRoom() {
		return decidable, nil
	}

	all, err := s.API.AccessRequests(ctx, "" /* all rooms */)
	for _, r := range all {
		isPending := r.Through == ""
		if isPending && r.SignPub != s.API.Key() && (isAdmin || s.manager.isOwner(r.Room)) {
			r.ExpiresAt = time.Time{} // it would change with each poll, and the section is resent when it changes
			decidable = append(decidable, r)
		}
	}
	return decidable, err
}

func (rm *roomManager) ownsAnyRoom() bool {
	rm.mu.Lock()
	defer rm.mu.Unlock()
	return rm.me != nil && slices.ContainsFunc(rm.me.Rooms, func(g bus.RoomGrant) bool { return g.Role == bus.Owner })
}

// approvalRequest names the access request that a page has shown.
type approvalRequest struct {
	roomUserRequest
	At time.Time `json:"at"` // when the user made it
}

// approveAccessRequest gives a user the membership that they have requested. It returns a bus.Conflict error if they have
// replaced their request since the page showed it.
func approveAccessRequest(ctx context.Context, s *server, in approvalRequest) (memberChange, error) {
	grant, err := s.API.RequestedGrant(ctx, in.Room, in.User)
	if err != nil {
		return memberChange{}, err
	}

	// Compare after reading the grant. A request that is still the newest was also the newest then.
	current, err := s.API.AccessRequests(ctx, in.Room)
	if err != nil {
		return memberChange{}, err
	}
	isShown := func(r bus.AccessRequestInfo) bool { return string(r.Handle) == in.User && r.At.Equal(in.At) }
	if !slices.ContainsFunc(current, isShown) {
		return memberChange{}, bus.E(bus.Conflict, "the user has changed their request, so nothing was approved. Close this and review the new one")
	}
	return s.addMember(ctx, in.Room, in.User, grant)
}

func denyAccessRequest(ctx context.Context, s *server, in roomUserRequest) (bus.Change, error) {
	return s.API.DenyAccessRequest(ctx, in.Room, in.User)
}
