package bus

import "time"

// RoomKeys contains the stored keys of an encrypted room, for one member. The servers
// may have changed them, so clients must verify them before use: see package seal.
type RoomKeys struct {
	Room    RoomID  `json:"room" doc:"The ID of the encrypted room that these keys belong to."`
	Creator UserKey `json:"creator" doc:"The public key, in hex, of the user who created the room."`
	// Epoch is the newest key generation, or 0 if the room has no key yet. An incomplete epoch is visible only to owners,
	// and to admins who can appoint an owner.
	Epoch         uint64        `json:"epoch" doc:"The newest version number of the key that encrypts the room's messages, or 0 if there is none yet. If creating a version was interrupted, only owners and admins see that version."`
	RekeyRequired bool          `json:"rekey_required" doc:"True if an owner must replace the key that encrypts the room's messages, for example because a member has left."`
	Why           []RekeyReason `json:"why" doc:"The reasons why the key that encrypts the room's messages must be replaced."`
	// Waiting lists the members who are missing from the newest signed member list, or have a lower role in it.
	Waiting []WaitingMember `json:"waiting" doc:"Members who were added or promoted after the room's current encryption key was created, and are waiting for an owner to make that take effect."`
	Epochs  []RoomEpoch     `json:"epochs" doc:"The versions of the key that encrypts the room's messages, oldest first."`
	Next    uint64          `json:"next" doc:"The cursor for the next page. Pass it as the after parameter. It is 0 on the last page."`
	// Begin is the epoch at which a new client may start verifying, because no admin appointed an owner up to that epoch.
	// 0 means the first epoch.
	Begin uint64 `json:"begin,omitempty" doc:"The key version (epoch) at which a new client may start verifying the owners' signatures, instead of checking every version. Doing so trusts the server's claim that no admin appointed an owner up to that version. 0 means start at the first."`
}

// RoomEpoch is one key generation (epoch) of an encrypted room. It contains the signed member list, and the room key
// encrypted for the caller.
type RoomEpoch struct {
	Epoch     uint64    `json:"epoch" doc:"The version number of the key that encrypts the room's messages. It increases each time the key is replaced."`
	Roster    []byte    `json:"roster" doc:"The list of members who received this version of the room's encryption key, signed by a room owner so that servers can't add anyone."`
	Envelope  []byte    `json:"envelope,omitempty" doc:"This version of the key to the room's messages, encrypted so that only you can read it. Omitted if you weren't given this version."`
	CreatedAt time.Time `json:"created_at"`
}

// RekeyCause is a reason why a room needs a new key.
type RekeyCause string

// The reasons for a new key. Most of them concern one member of the newest signed
// member list.
const (
	RekeyFirst      RekeyCause = "no_key"     // the room has no key yet
	RekeyIncomplete RekeyCause = "incomplete" // the client that created the newest epoch did not finish it
	RekeyDeparted   RekeyCause = "departed"   // the member left, was removed, revoked or suspended, or has expired
	RekeyReturned   RekeyCause = "returned"   // the member lost access for a time, and has the key for that time's messages
	RekeyDemoted    RekeyCause = "demoted"    // the member's role is lower than in the signed member list
	RekeyNewKey     RekeyCause = "new_key"    // the member has another encryption key, or none
	RekeyOld        RekeyCause = "old"        // the newest key is too old; this concerns no single member
)

// RekeyReason is a reason for a new key, with the member whom it concerns. User is nil
// if the reason concerns no single member.
type RekeyReason struct {
	Why  RekeyCause `json:"why" doc:"A code for why the room's encryption key must be replaced, such as departed (a member left) or old (the key is 30 days old)."`
	User *UserKey   `json:"user" doc:"The member whose departure or other change means that the room's encryption key must be replaced, if there is one."`
}

// WaitingMember is a member of an encrypted room who is waiting for the next room key. The newest signed member list omits
// the member, or gives them a lower role than they have now.
type WaitingMember struct {
	User   UserKey  `json:"sign_pub" doc:"The waiting member's public login key, in hex."`
	Handle Handle   `json:"handle" doc:"The waiting member's username."`
	Role   RoomRole `json:"role" doc:"The role that the member was given, which takes effect when an owner replaces the room's encryption key."`
	Has    RoomRole `json:"has,omitempty" doc:"The role that the member has in the encrypted room for now, according to the member list that an owner last signed. Omitted if they aren't in that list yet."`
	Key    bool     `json:"key" doc:"True if the member has published an encryption key, without which owners can't send them the key to the room's messages."`

	// Admission is an owner's signed permission to give the member the room key. It has not been verified: see package
	// seal.
	Admission []byte `json:"admission,omitempty" doc:"A statement, signed by a room owner, that this member may be given the key to the room's encrypted messages. The server hasn't checked the signature, so verify it before you share the key."`
}

// MemberKey describes an active room member and the public key with which room keys are encrypted for that member.
type MemberKey struct {
	SignPub       UserKey        `json:"sign_pub" doc:"The Ed25519 public key that the member logs in with, in hex. This isn't their encryption key."`
	Handle        Handle         `json:"handle" doc:"The member's username."`
	Role          RoomRole       `json:"role" doc:"The member's role in this room."`
	EncryptionKey *EncryptionKey `json:"encryption_key" doc:"The member's public encryption key, or null if they haven't published one."`
}

// GrantedKey contains an earlier generation (epoch) of a room's key, encrypted for a member who joined later.
type GrantedKey struct {
	Epoch    uint64 `json:"epoch"`
	Envelope []byte `json:"envelope"`
}
