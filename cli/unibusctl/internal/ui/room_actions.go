package ui

import (
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/internal/control/record"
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
	IsNew     bool                  `json:"is_new"` // the user must not be a member yet
	expiryForm
}

// memberGrant returns the membership of a room that the request asks for.
func (r membershipRequest) memberGrant(now time.Time) bus.MemberGrant {
	expiresAt, _ := r.expiry(now)
	return bus.MemberGrant{Role: r.Role, ExpiresAt: expiresAt, Topics: r.Topics, AllTopics: r.AllTopics, Replace: r.Permanent}
}

func setMembership(ctx context.Context, s *server, in membershipRequest) (memberChange, error) {
	if err := s.checkNewMember(ctx, in); err != nil {
		return memberChange{}, err
	}
	return s.addMember(ctx, in.Room, in.User, in.memberGrant(s.now()))
}

// roomUserRequest names a user in a room.
type roomUserRequest struct {
	Room bus.RoomID `json:"room"`
	User string     `json:"user"`
}

// removeMember removes a member. It is also used to leave a room or to decline or withdraw an invitation.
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

// memberChange is the result of adding a member.
type memberChange struct {
	bus.Change
	KeyCommand string `json:"key_command,omitempty"` // an owner must run it before the member gets the room's key
}

// addMember adds a user to a room, and shares the room key if the room is encrypted.
func (s *server) addMember(ctx context.Context, id bus.RoomID, user string, grant bus.MemberGrant) (result memberChange, err error) {
	own, isMember := s.manager.grantOf(id)
	if own.Encrypted {
		result.Change, _, err = s.Bus.Keys.AdmitMember(ctx, id, user, grant)
		return result, err
	}

	if !isMember { // an admin, who has no key to share
		room, err := s.API.RoomInfo(ctx, id)
		if err != nil {
			return result, err
		}
		if room.Encrypted {
			result.KeyCommand = bus.Command("unibusctl room rekey %s --admit %s", id, user)
		}
	}
	result.Change, err = s.API.AdmitMember(ctx, id, user, grant)
	return result, err
}

// isEncrypted reports whether the room is encrypted and the user is a member.
func (s *server) isEncrypted(id bus.RoomID) bool {
	grant, _ := s.manager.grantOf(id)
	return grant.Encrypted
}

// isUnencrypted reports whether the user is a member of the room, and the room is not encrypted. Only then may
// drafts be written to disk.
func (s *server) isUnencrypted(id bus.RoomID) bool {
	grant, isMember := s.manager.grantOf(id)
	return isMember && !grant.Encrypted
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
		result := map[string]any{"url": url, "curl": curl, "hook": hook.Hook, "change": hook.Change}
		if hook.Hook.Signed {
			result["signing_secret"] = record.HookSigningKey(hook.Secret)
		}
		return result, nil
	})
}
