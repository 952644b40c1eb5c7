package bus

import "time"

// RoomKeys contains the stored keys of an encrypted room, for one member. The servers
// may have changed them, so clients must verify them before use: see package seal.
type RoomKeys struct {
	Room    RoomID  `json:"room"`
	Creator UserKey `json:"creator"`
	// Epoch is the newest key generation, or 0 if the room has no key yet. An incomplete epoch is visible only to owners,
	// and to admins who can appoint an owner.
	Epoch         uint64        `json:"epoch" doc:"The version number of the newest room key, or 0 if there is none yet. A partly written version is only visible to owners and admins."`
	RekeyRequired bool          `json:"rekey_required" doc:"True if an owner must create a new room key."`
	Why           []RekeyReason `json:"why" doc:"The reasons why the room needs a new key."`
	// Waiting lists the members who are missing from the newest signed member list, or have a lower role in it.
	Waiting []WaitingMember `json:"waiting" doc:"Members who are missing from the newest signed member list, or have a lower role in it."`
	Epochs  []RoomEpoch     `json:"epochs" doc:"The versions of the room key, oldest first."`
	Next    uint64          `json:"next" doc:"The cursor for the next page. Pass it as the after parameter. It is 0 on the last page."`
	// Begin is the epoch at which a new client may start verifying, because no admin appointed an owner up to that epoch.
	// 0 means the first epoch.
	Begin uint64 `json:"begin,omitempty" doc:"The key version from which a new client can start verifying, because no admin appointed an owner before it. 0 means the first version."`
}

// RoomEpoch is one key generation (epoch) of an encrypted room. It contains the signed member list, and the room key
// encrypted for the caller.
type RoomEpoch struct {
	Epoch     uint64    `json:"epoch" doc:"The version number of the room key."`
	Roster    []byte    `json:"roster" doc:"The signed member list for this version of the key."`
	Envelope  []byte    `json:"envelope,omitempty" doc:"The room key, encrypted for the caller. Omitted if the caller wasn't given this version."`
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
	Why  RekeyCause `json:"why" doc:"A code for the reason. For example, old means that the room key is 30 days old."`
	User *UserKey   `json:"user" doc:"The member that the reason is about, if there is one."`
}

// WaitingMember is a member of an encrypted room who is waiting for the next room key. The newest signed member list omits
// the member, or gives them a lower role than they have now.
type WaitingMember struct {
	User   UserKey  `json:"sign_pub"`
	Handle Handle   `json:"handle"`
	Role   RoomRole `json:"role"`
	Has    RoomRole `json:"has,omitempty" doc:"The member's role in the newest signed member list. Omitted if they aren't in that list."`
	Key    bool     `json:"key" doc:"True if the member has published an encryption key, which they need in order to receive the room key."`

	// Admission is an owner's signed permission to give the member the room key. It has not been verified: see package
	// seal.
	Admission []byte `json:"admission,omitempty" doc:"An owner's signed permission to give the member the room key. The server hasn't verified it, so the client must."`
}

// MemberKey describes an active room member and the public key with which room keys are encrypted for that member.
type MemberKey struct {
	SignPub       UserKey        `json:"sign_pub"`
	Handle        Handle         `json:"handle"`
	Role          RoomRole       `json:"role"`
	EncryptionKey *EncryptionKey `json:"encryption_key" doc:"The member's public encryption key, or null if they haven't published one."`
}

// GrantedKey contains an earlier generation (epoch) of a room's key, encrypted for a member who joined later.
type GrantedKey struct {
	Epoch    uint64 `json:"epoch"`
	Envelope []byte `json:"envelope"`
}
