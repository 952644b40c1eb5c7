package apibody

// NewEpoch is the body of POST /v1/rooms/{room}/epochs.
type NewEpoch struct {
	Roster    []byte   `json:"roster" doc:"The member list for the new key version, signed by the caller. docs/design/encryption.md defines the format."`
	Envelopes [][]byte `json:"envelopes" maxItems:"2000" doc:"The new room key, encrypted separately for each member, in the same order as the roster."`
}

// GrantKeys is the body of PUT /v1/rooms/{room}/keys/{user}.
type GrantKeys struct {
	Envelopes []GrantedKey `json:"envelopes" maxItems:"32"`
}

// GrantedKey is the room key of an earlier epoch, encrypted for a member who joined later.
type GrantedKey struct {
	Epoch    uint64 `json:"epoch" minimum:"1" maximum:"1000000000"`
	Envelope []byte `json:"envelope"`
}
