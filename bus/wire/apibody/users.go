package apibody

import "unibus.internal/bus"

// SetConsent is the body of PUT /v1/me/consent.
type SetConsent struct {
	Users []UserName   `json:"users" maxItems:"100" doc:"Users who can add the caller to rooms without sending an invitation."`
	Rooms []bus.RoomID `json:"rooms" maxItems:"100" doc:"Rooms that the caller can be added to without an invitation."`
}

// AddUser is the body of POST /v1/users.
type AddUser struct {
	SignPub PublicKey  `json:"sign_pub"`
	Handle  bus.Handle `json:"handle"`
	Role    bus.Role   `json:"role"`

	Machine    bool `json:"machine,omitempty" doc:"Set to true if the user is a host or application."`
	DisableKey bool `json:"disable_key,omitempty" doc:"Set to true, along with machine, to permanently disable the key, so that the user only logs in with tokens."`

	Grants []InitialGrant `json:"grants,omitempty" maxItems:"8" doc:"The application accounts to grant, in order. If one is rejected, the user isn't added."` // at most bus.MaxInitialGrants
}

// InitialGrant is a grant in the body of POST /v1/users.
type InitialGrant struct {
	Account bus.AppAccount `json:"app_account" doc:"The application account to grant."`
	Grant
}

// PatchUser is the body of PATCH /v1/users/{user}.
type PatchUser struct {
	Handle    *bus.Handle `json:"handle,omitempty"`
	Role      *bus.Role   `json:"role,omitempty"`
	ExpiresAt PatchTime   `json:"expires_at,omitzero" doc:"When the user's access expires, or null for no expiry."`
	Budget    *int        `json:"budget,omitempty" minimum:"1" maximum:"1000" doc:"The user's quota, as a multiple of the default limits for a member."`
	Machine   *bool       `json:"machine,omitempty" doc:"Marks the user as a machine user (a host or application). Machine users are listed separately, and are never paged about alerts."`
	NoAccount bool        `json:"no_account,omitempty" doc:"Set to true to unlink the user from single sign-on, which then no longer extends or revokes their access."`

	NoDefaultAccount bool `json:"no_default_app_account,omitempty" doc:"Set to true to clear the user's default account, so that logging in with only their nkey connects them to the rooms again."`
	DisableKey       bool `json:"disable_key,omitempty" doc:"Set to true to permanently disable a machine user's key, and revoke the login tokens that it created with that key."`

	Home   bus.AppAccount `json:"home,omitempty" doc:"Confines a machine user with a disabled key to this application account, and lets its owners manage the user's tokens and workload logins."`
	NoHome bool           `json:"no_home,omitempty" doc:"Set to true to release the user from their home account. The path must name the user by their public key."`
}

// RotateUser is the body of POST /v1/users/{user}/rotate.
type RotateUser struct {
	SignPub    PublicKey       `json:"sign_pub" doc:"The user's new public key, in hex or as an nkey."`
	Admissions []RoomAdmission `json:"admissions,omitempty" maxItems:"500" doc:"For each encrypted room, a statement signed with the old key that allows the new key to receive the room key. See docs/design/encryption.md."`
}

// RoomAdmission is an owner's admission of the new key to one encrypted room.
type RoomAdmission struct {
	Room      bus.RoomID `json:"room"`
	Admission []byte     `json:"admission"`
}
