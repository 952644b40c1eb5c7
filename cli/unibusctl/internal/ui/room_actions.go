package ui

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// invitationRequest names a room to which the user is invited.
type invitationRequest struct {
	Room      bus.RoomID `json:"room"`
	Encrypted bool       `json:"encrypted"`
}

// acceptInvitation accepts an invitation, and waits until the room is open.
func acceptInvitation(ctx context.Context, s *server, in invitationRequest) (bus.Change, error) {
	accept := s.API.AcceptRoom
	if in.Encrypted {
		accept = s.Bus.Keys.Accept
	}
	change, err := accept(ctx, in.Room)
	if err != nil {
		return change, err
	}

	s.manager.awaitJoinedRoom(ctx, in.Room)
	return change, nil
}

// newRoomRequest describes a new room.
type newRoomRequest struct {
	Room      bus.RoomID `json:"room"`
	Durable   bool       `json:"durable"`
	Encrypted bool       `json:"encrypted"`
}

// createRoom creates a room, with its first key if it is encrypted, and waits until the room is open.
func createRoom(ctx context.Context, s *server, in newRoomRequest) (bus.Change, error) {
	if _, err := bus.ParseRoomID(string(in.Room)); err != nil {
		return bus.Change{}, err
	}
	change, err := s.API.CreateRoom(ctx, bus.NewRoom{Room: in.Room, Durable: in.Durable, Encrypted: in.Encrypted})
	if err != nil {
		return change, err
	}

	if in.Encrypted {
		if _, err := s.Bus.Keys.PublishEncryptionKey(ctx); err != nil {
			return change, err
		}
		if _, err := s.Bus.Keys.Rekey(ctx, in.Room, client.RekeyOptions{}); err != nil {
			return change, err
		}
	}

	s.manager.awaitJoinedRoom(ctx, in.Room)
	return change, nil
}

// membershipRequest adds a user to a room, or changes their membership.
type membershipRequest struct {
	Room      bus.RoomID            `json:"room"`
	User      string                `json:"user"`
	Role      bus.RoomRole          `json:"role"`
	Topics    *bus.TopicPermissions `json:"topics"` // nil: unchanged, unless AllTopics is set
	AllTopics bool                  `json:"all_topics"`
	expiryForm
}

// memberGrant returns the membership of a room that the request asks for.
func (r membershipRequest) memberGrant(now time.Time) bus.MemberGrant {
	expiresAt, _ := r.expiry(now)
	return bus.MemberGrant{Role: r.Role, ExpiresAt: expiresAt, Topics: r.Topics, AllTopics: r.AllTopics, Replace: r.Permanent}
}

func setMembership(ctx context.Context, s *server, in membershipRequest) (bus.Change, error) {
	return s.addMember(ctx, in.Room, in.User, in.memberGrant(s.now()))
}

// temporaryAccessRequest asks for a role in a room.
type temporaryAccessRequest struct {
	Room  bus.RoomID   `json:"room"`
	Role  bus.RoomRole `json:"role"`
	Hours int          `json:"for"`  // how long the access lasts
	Text  string       `json:"text"` // the reason
}

// requestAccess requests temporary access to a room.
func requestAccess(ctx context.Context, s *server, in temporaryAccessRequest) (bus.Change, error) {
	return s.API.RequestAccess(ctx,
		bus.AccessRequest{Room: in.Room, Role: in.Role, Seconds: int64(in.Hours) * 3600, Why: in.Text})
}

// roomRequest names a room.
type roomRequest struct {
	Room bus.RoomID `json:"room"`
}

// listAccessRequests lists the access requests for one room, or for all rooms.
func listAccessRequests(ctx context.Context, s *server, in roomRequest) (any, error) {
	all, err := s.API.AccessRequests(ctx, in.Room)
	return map[string]any{"requests": all}, err
}

// roomUserRequest names a user in a room.
type roomUserRequest struct {
	Room bus.RoomID `json:"room"`
	User string     `json:"user"`
}

// approveAccessRequest gives a user the membership that they have requested.
func approveAccessRequest(ctx context.Context, s *server, in roomUserRequest) (bus.Change, error) {
	grant, err := s.API.RequestedGrant(ctx, in.Room, in.User)
	if err != nil {
		return bus.Change{}, err
	}
	return s.addMember(ctx, in.Room, in.User, grant)
}

func denyAccessRequest(ctx context.Context, s *server, in roomUserRequest) (bus.Change, error) {
	return s.API.DenyAccessRequest(ctx, in.Room, in.User)
}

// removeMember removes a member. It is also used to leave a room or to decline an invitation.
func removeMember(ctx context.Context, s *server, in roomUserRequest) (bus.Change, error) {
	isEncrypted := s.isEncrypted(in.Room)
	change, err := s.API.RemoveMember(ctx, in.Room, in.User)
	if err != nil {
		return change, err
	}

	isLeaving := in.User == s.API.Key().NKey()
	if isEncrypted && !isLeaving {
		return change, s.Bus.Keys.RekeyIfNeeded(ctx, in.Room)
	}
	return change, nil
}

// hookRequest names a webhook of a room.
type hookRequest struct {
	Room bus.RoomID   `json:"room"`
	Name bus.HookName `json:"name"`
}

func createHook(ctx context.Context, s *server, in hookRequest) (bus.HookCreated, error) {
	return s.API.CreateHook(ctx, in.Room, bus.NewHook{Name: in.Name})
}

func renewHook(ctx context.Context, s *server, in hookRequest) (bus.HookCreated, error) {
	return s.API.RenewHook(ctx, in.Room, in.Name, nil)
}

func revokeHook(ctx context.Context, s *server, in hookRequest) (bus.Change, error) {
	return s.API.RevokeHook(ctx, in.Room, in.Name)
}

// addMember adds a user to a room, and shares the room key if the room is encrypted.
func (s *server) addMember(ctx context.Context, id bus.RoomID, user string, grant bus.MemberGrant) (bus.Change, error) {
	if s.isEncrypted(id) {
		change, _, err := s.Bus.Keys.AdmitMember(ctx, id, user, grant)
		return change, err
	}
	return s.API.AdmitMember(ctx, id, user, grant)
}

// isEncrypted reports whether the room is encrypted and the user is a member.
func (s *server) isEncrypted(id bus.RoomID) bool {
	s.manager.mu.Lock()
	defer s.manager.mu.Unlock()
	return s.manager.me != nil && slices.ContainsFunc(s.manager.me.Rooms,
		func(g bus.RoomGrant) bool { return g.Room == id && g.Encrypted })
}

// isUnencrypted reports whether the user is a member of the room, and the room is not encrypted. Only then may
// drafts be written to disk.
func (s *server) isUnencrypted(id bus.RoomID) bool {
	s.manager.mu.Lock()
	defer s.manager.mu.Unlock()
	return s.manager.me != nil && slices.ContainsFunc(s.manager.me.Rooms,
		func(g bus.RoomGrant) bool { return g.Room == id && !g.Encrypted })
}

// withHookSecret makes an action of a handler that creates a hook's secret. The browser receives the secret only in this
// response.
func withHookSecret(handle handler[hookRequest, bus.HookCreated]) action {
	return accessChange(func(ctx context.Context, s *server, in hookRequest) (map[string]any, error) {
		hook, err := handle(ctx, s, in)
		if err != nil {
			return nil, err
		}
		url, curl := s.HookExample(hook)
		return map[string]any{"url": url, "curl": curl, "hook": hook.Hook, "change": hook.Change}, nil
	})
}
