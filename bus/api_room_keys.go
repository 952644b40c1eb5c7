package bus

import "time"

// RoomKeys contains the stored keys of an encrypted room, for one member. The servers
// may have changed them, so clients must verify them before use: see package seal.
type RoomKeys struct {
	Room    RoomID  `json:"room"`
	Creator UserKey `json:"creator"`
	// Epoch is the newest key generation, or 0 if the room has no key yet. An incomplete epoch is visible only to owners,
	// and to admins who can appoint an owner.
	Epoch         uint64        `json:"epoch"`
	RekeyRequired bool          `json:"rekey_required"` // an owner must create the next epoch
	Why           []RekeyReason `json:"why"`
	// Waiting lists the members who are missing from the newest signed member list, or have a lower role in it.
	Waiting []WaitingMember `json:"waiting"`
	Epochs  []RoomEpoch     `json:"epochs"` // in ascending order
	Next    uint64          `json:"next"`   // cursor for the next page, which begins after this epoch; 0 on the last page
	// Begin is the epoch at which a new client may start verifying, because no admin appointed an owner up to that epoch.
	// 0 means the first epoch.
	Begin uint64 `json:"begin,omitempty"`
}

// RoomEpoch is one key generation (epoch) of an encrypted room. It contains the signed member list, and the room key
// encrypted for the caller.
type RoomEpoch struct {
	Epoch     uint64    `json:"epoch"`
	Roster    []byte    `json:"roster"`
	Envelope  []byte    `json:"envelope,omitempty"` // the room key encrypted for the caller; absent if there is none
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
	Why  RekeyCause `json:"why"`
	User *UserKey   `json:"user"`
}

// WaitingMember is a member of an encrypted room who is waiting for the next room key. The newest signed member list omits
// the member, or gives them a lower role than they have now.
type WaitingMember struct {
	User   UserKey  `json:"sign_pub"`
	Handle Handle   `json:"handle"`
	Role   RoomRole `json:"role"`
	Has    RoomRole `json:"has,omitempty"` // role in the newest signed member list; absent if the member is not in it
	Key    bool     `json:"key"`           // the member has published an encryption key; without it they cannot get the room's key

	// Admission is an owner's signed permission to give the member the room key. It has not been verified: see package
	// seal.
	Admission []byte `json:"admission,omitempty"`
}

// MemberKey describes an active room member and the public key with which room keys are encrypted for that member.
type MemberKey struct {
	SignPub       UserKey        `json:"sign_pub"`
	Handle        Handle         `json:"handle"`
	Role          RoomRole       `json:"role"`
	EncryptionKey *EncryptionKey `json:"encryption_key"` // null if the member has published none
}

// GrantedKey contains an earlier generation (epoch) of a room's key, encrypted for a member who joined later.
type GrantedKey struct {
	Epoch    uint64 `json:"epoch"`
	Envelope []byte `json:"envelope"`
}
