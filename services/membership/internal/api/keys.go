package api

import (
	"context"
	"fmt"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/room/roomkeys"
	"unibus.internal/services/membership/internal/api/route"
)

// This file serves the keys of encrypted rooms. An epoch is one generation of a room's key, a roster is the signed
// member list of an epoch, and an envelope is the epoch's key encrypted for one member. Everything that these routes
// return is either public among the members or encrypted for one of them, so this service never sees a key that it
// could use.

// roomKeysRequest holds the parameters for reading an encrypted room's keys.
type roomKeysRequest struct {
	roomPath
	After int `query:"after" minimum:"0" maximum:"1000000000" default:"0" doc:"Only return key versions (epochs) with a higher number than this."`
	Limit int `query:"limit" minimum:"1" maximum:"32" default:"8" doc:"The maximum number of items to return."`

	Former apibody.UserName `query:"former" doc:"One of the caller's previous public keys. The response then contains the room keys that were encrypted for that key."`
}

type roomKeysAnswer struct {
	Keys bus.RoomKeys `json:"keys"`
}

// getRoomKeys returns a page of an encrypted room's key generations (epochs), each with the room key encrypted for the
// caller. If in.Former names one of the caller's earlier keys, it returns the copies that were encrypted for that key.
func (a *api) getRoomKeys(ctx context.Context, c *caller, in *roomKeysRequest) (roomKeysAnswer, error) {
	recipient := c.key
	if in.Former != "" {
		var err error
		if recipient, err = bus.ParseUserKey(string(in.Former)); err != nil {
			return roomKeysAnswer{}, err
		}
	}
	keys, err := roomkeys.Read(ctx, c.admin.Store, in.Room, c.key, recipient, uint64(in.After), in.Limit)
	return roomKeysAnswer{keys}, err
}

type memberKeysAnswer struct {
	Room    bus.RoomID      `json:"room" doc:"The ID of the room whose members' encryption keys are listed."`
	Members []bus.MemberKey `json:"members"`
}

func (a *api) listMemberKeys(_ context.Context, c *caller, in *roomPath) (memberKeysAnswer, error) {
	if _, _, ok := c.state.Room(in.Room); !ok {
		return memberKeysAnswer{}, roomNotFound(in.Room)
	}
	return memberKeysAnswer{in.Room, access.MemberKeys(c.state, in.Room)}, nil
}

type newEpochRequest struct {
	roomPath
	apibody.NewEpoch

	parsed *seal.Roster
}

// check parses the request's roster, which is the signed member list for the room's new key, and stores it in r.parsed.
// ParseRoster also verifies the roster's signature. Who the caller is doesn't matter here.
func (r *newEpochRequest) check(*caller) (err error) {
	r.parsed, err = seal.ParseRoster(r.Roster)
	switch {
	case bus.CodeOf(err) == bus.Unauthenticated:
		// Passing on that error code would tell the client that its request had failed authentication. Only the roster
		// is at fault, so report invalid input.
		return invalidf("the roster's signature does not match its signer")
	case err == nil && r.parsed.Room != r.Room:
		return invalidf("the roster is for another room")
	}
	return err
}

// createEpoch stores a new generation of an encrypted room's key, which the caller has encrypted for each member.
func (a *api) createEpoch(ctx context.Context, c *caller, in *newEpochRequest) (bus.Change, error) {
	detail := fmt.Sprintf("epoch %d members %d roster %s", in.parsed.Epoch, len(in.parsed.Members), in.parsed.Hash())
	return c.admin.Change(ctx, string(roomRekey), bus.AuditEntry{Room: in.Room, Detail: detail}, func() (change.Result, error) {
		return roomkeys.NewEpoch(ctx, c.admin.Store, in.parsed, in.Envelopes)
	})
}

type grantKeysRequest struct {
	memberPath
	apibody.GrantKeys
}

// grantKeys stores earlier generations (epochs) of an encrypted room's key for one member. The caller has already
// encrypted each key for that member.
func (a *api) grantKeys(ctx context.Context, c *caller, in *grantKeysRequest) (bus.Change, error) {
	granted := make([]bus.GrantedKey, len(in.Envelopes))
	for i, g := range in.Envelopes {
		granted[i] = bus.GrantedKey{Epoch: uint64(g.Epoch), Envelope: g.Envelope}
	}

	recipient, err := bus.ParseUserKey(string(in.User))
	if err != nil {
		return bus.Change{}, err
	}

	entry := bus.AuditEntry{User: recipient.NKey(), Room: in.Room, Detail: fmt.Sprintf("epochs %d", len(granted))}
	return c.admin.Change(ctx, string(roomGrant), entry, func() (change.Result, error) {
		return roomkeys.Grant(ctx, c.admin.Store, in.Room, recipient, granted)
	})
}

// maxEpochBodySize limits the body of a request for a new room key. It fits a signed list of 2,000 members and an
// encrypted copy of the key for each, in base64.
const maxEpochBodySize = 4 << 20

// keyOperations returns the routes for the keys of encrypted rooms.
func keyOperations() []operation {
	epoch := writeOperation(route.Spec{
		ID: "newEpoch", Method: http.MethodPost, Path: "/v1/rooms/{room}/epochs", Tag: "keys",
		Summary: "Create a new key version (epoch) for an encrypted room",
		Detail: "Available to the room's owners. Use this to replace the key that encrypts the room's messages, for " +
			"example after a member leaves. In `roster`, send the list of members who receive the new key, signed with " +
			"your current or an earlier login key. You get status 409 if someone else has already created this version, or " +
			"if the list doesn't match the room's current members, roles and encryption keys. If the request is " +
			"interrupted, send it again unchanged. The body can be up to 4 MiB. " + notFoundNote,
		Body: newEpochRequest{Roster: []byte("roster"), Envelopes: [][]byte{[]byte("envelope")}},
	}, http.StatusOK, roomRekey, (*api).createEpoch)
	epoch.MaxBodySize = maxEpochBodySize

	return []operation{
		queryOperation(route.Spec{
			ID: "roomKeys", Method: http.MethodGet, Path: "/v1/rooms/{room}/keys", Tag: "keys",
			Summary: "Get an encrypted room's keys and signed member lists",
			Detail: "Available to the room's members and to admins. Returns each version (epoch) of the key that encrypts " +
				"the room's messages, oldest first, with an owner's signed list of who received it. The keys are encrypted " +
				"so that only you can read them. A compromised server could forge the response, so clients must verify it as " +
				"described in docs/design/encryption.md. To get the next page, pass the response's `next` as `after`, until " +
				"`next` is 0. " + notFoundNote,
			Response: roomKeysAnswer{bus.RoomKeys{
				Room: "ops", Creator: exampleAlice, Epoch: 1, Begin: 1, RekeyRequired: true,
				Why:     []bus.RekeyReason{{Why: bus.RekeyDeparted, User: new(exampleAlice)}},
				Waiting: []bus.WaitingMember{{User: exampleAlice, Handle: "alice", Role: bus.Writer, Key: true}},
				Epochs:  []bus.RoomEpoch{{Epoch: 1, Roster: []byte{}, Envelope: []byte{}, CreatedAt: exampleTime}},
			}},
			Errors: []int{http.StatusForbidden, http.StatusNotFound, http.StatusConflict},
		}, roomKeys, (*api).getRoomKeys),
		readOperation(route.Spec{
			ID: "memberKeys", Method: http.MethodGet, Path: "/v1/rooms/{room}/encryption-keys", Tag: "keys",
			Summary: "List the public encryption keys of a room's active members",
			Detail:  "Available to the room's members and to admins. " + notFoundNote,
			Response: memberKeysAnswer{
				"ops",
				[]bus.MemberKey{{SignPub: exampleAlice, Handle: "alice", Role: bus.Owner}},
			},
			Errors: []int{http.StatusForbidden, http.StatusNotFound},
		}, roomKeys, (*api).listMemberKeys),
		epoch,
		writeOperation(route.Spec{
			ID: "grantKeys", Method: http.MethodPut, Path: "/v1/rooms/{room}/keys/{user}", Tag: "keys",
			Summary: "Give a member earlier versions of a room's key",
			Detail: "An encrypted room's key is replaced from time to time, so a member needs the earlier versions to " +
				"decrypt older messages. The room's owners can do this for any member, and other members only for " +
				"themselves. " + notFoundNote,
			Body: grantKeysRequest{Envelopes: []apibody.GrantedKey{{Epoch: 1, Envelope: []byte("envelope")}}},
		}, http.StatusOK, roomGrant, (*api).grantKeys),
	}
}
