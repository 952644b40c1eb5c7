package apibody

import (
	"time"

	"unibus.internal/bus"
)

// CreateInvite is the body of POST /v1/invites.
type CreateInvite struct {
	Role        bus.Role          `json:"role"`
	Handle      bus.Handle        `json:"handle,omitempty" doc:"The new user's username. If omitted, they choose it when they join."`
	Rooms       []bus.InvitedRoom `json:"rooms,omitempty" doc:"The rooms that the new user joins, with their role in each."`
	ExpiresIn   Seconds           `json:"expires_in_seconds,omitempty" minimum:"60" maximum:"31536000" doc:"How many seconds the invite is valid. The default is one day, and the maximum is 30 days unless the invite is reusable."`
	Access      Seconds           `json:"access_seconds,omitempty" minimum:"60" maximum:"3153600000" doc:"How many seconds the new user keeps access after joining. If omitted, their access doesn't expire."`
	AccessUntil *time.Time        `json:"access_until,omitempty" doc:"When the new user's access expires, as an alternative to access_seconds. The invite itself expires no later than this."`

	Reusable *bus.InviteReuse `json:"reusable,omitempty" doc:"Makes the invite reusable, so that many hosts can join with it, using usernames that match a pattern such as web-*."`

	Accounts       []bus.AccountAccess `json:"app_accounts,omitempty" doc:"The application accounts that each user who joins is given access to."`
	DefaultAccount bus.AppAccount      `json:"default_app_account,omitempty" doc:"The account that the new user connects to when they log in with only their nkey. It must be one of app_accounts, and the invite must not include any rooms."`
	Home           bus.AppAccount      `json:"home,omitempty" doc:"Confines the new user to this application account, which must be the only one in app_accounts. An owner's invite always does so."`
}

// Enroll is the body of POST /v1/enroll.
type Enroll struct {
	Token  InviteToken `json:"token,omitempty" doc:"The invite's secret token. Omit it if you send id_token."`
	Handle string      `json:"handle,omitempty" maxLength:"64" doc:"The username to register. Required for a single-use invite that doesn't specify one."`

	IDToken   string `json:"id_token,omitempty" maxLength:"49152" doc:"An OIDC ID token from the identity provider, to join through single sign-on instead of with an invite."`
	Challenge string `json:"challenge,omitempty" maxLength:"200" doc:"The challenge returned by GET /sso. Omit it when sending a refreshed ID token, which can only extend an existing user's access."`
	Replace   bool   `json:"replace,omitempty" doc:"Set to true to revoke the key that this person registered earlier, for example on another computer, and use the new key instead."`

	AccessToken string `json:"access_token,omitempty" maxLength:"32768" doc:"The OAuth access token that was issued with id_token. Only needed if GET /sso returns userinfo: true."`
}

// RenewInvite is the body of POST /v1/invites/{id}/renew.
type RenewInvite struct {
	ExpiresIn Seconds `json:"expires_in_seconds,omitempty" minimum:"60" maximum:"31536000" doc:"How many seconds the new token is valid. The default is one day."`
	MaxUses   int     `json:"max_uses,omitempty" minimum:"1" maximum:"100000" doc:"The new limit on how many hosts can join, including those that already have. If omitted, the limit is unchanged."`
}
