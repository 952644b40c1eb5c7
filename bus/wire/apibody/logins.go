package apibody

import (
	"time"

	"unibus.internal/bus"
)

// Grant is the body of the routes that set or preview a user's access to an application account.
type Grant struct {
	Rights    *bus.AccountRights `json:"rights,omitempty" doc:"The permissions to grant. To open a direction that has no other allow patterns, allow >. If omitted, the user keeps their permissions. A user without access then gets their most recent permissions or else full access, but only if the request sets no limit or expiry."`
	ExpiresAt PatchTime          `json:"expires_at,omitzero" doc:"When the access expires, or null for no expiry. If omitted, an existing grant keeps its expiry, and a new one never expires."`
	Default   bool               `json:"default,omitempty" doc:"Makes this the account that the user connects to when they log in with only their nkey. Rejected if the user is a member of any room."`
	Amend     bool               `json:"amend,omitempty" doc:"Set to true to merge rights into the existing permissions: an allow list replaces the current one, and deny patterns are added."`
	Replace   bool               `json:"replace,omitempty" doc:"Set to true to let read-only or subscribe-only rights lift the user's earlier restrictions, such as deny patterns."`

	MaxConnections *int `json:"max_connections,omitempty" minimum:"0" maximum:"1000000" doc:"The most connections that the user may open to the account, or 0 for no limit. If omitted, the limit is unchanged."`

	Temporary    bool `json:"temporary,omitempty" doc:"Set to true to apply rights and max_connections only until expires_at. If they exceed the user's existing grant, that grant applies again afterwards."`
	FollowGroups bool `json:"follow_groups,omitempty" doc:"For a single sign-on user, removes any grant, restriction or revocation set for them individually, so that only their groups decide their access. Don't combine it with other fields."`

	Delegate bool `json:"delegate,omitempty" doc:"Set to true to let the account's owners control this grant. Only an admin can set this. An admin's change without it takes the grant back."`
}

// CreateService is the body of the routes that create or preview a service of an application account.
type CreateService struct {
	Rights         *bus.AccountRights `json:"rights,omitempty" doc:"The service's permissions. If omitted, it gets full access, but only if the request sets no limit or expiry."`
	ExpiresAt      *time.Time         `json:"expires_at,omitempty" doc:"When the service's access expires. If omitted, it doesn't expire, so a caller whose own access or ownership expires must set it."`
	MaxConnections *int               `json:"max_connections,omitempty" minimum:"0" maximum:"1000000" doc:"The most connections that the service may open, or 0 for no limit."`
}

// CreateLoginToken is the body of POST /v1/users/{user}/tokens.
type CreateLoginToken struct {
	Account   bus.AppAccount `json:"app_account,omitempty" doc:"The application account that the token logs in to."`
	Rooms     bool           `json:"rooms,omitempty" doc:"Set to true, instead of setting app_account, to create a token for the user's rooms. It can't access encrypted rooms."`
	Name      string         `json:"name,omitempty" maxLength:"32" doc:"A label that says what the token is for. It follows the same naming rules as a username."`
	ExpiresIn Seconds        `json:"expires_in_seconds,omitempty" minimum:"1" maximum:"316224000" doc:"How many seconds the token is valid. The default is 90 days."`
	Permanent bool           `json:"permanent,omitempty" doc:"Set to true to create a token that never expires."`
	Leaf      bool           `json:"leaf_node,omitempty" doc:"Creates a token for a NATS leaf node, which ordinary clients can't use. The caller must be an admin, and the user a machine user with full access to the account."`
}

// RotateLoginToken is the body of POST /v1/tokens/{id}/rotate.
type RotateLoginToken struct {
	Overlap   *Seconds `json:"overlap_seconds,omitempty" minimum:"0" maximum:"316224000" doc:"How many seconds the old token keeps working, unless it expires sooner. The default is one day."`
	ExpiresIn Seconds  `json:"expires_in_seconds,omitempty" minimum:"1" maximum:"316224000" doc:"How many seconds the successor is valid. The default is the lifetime of the old token."`
	Permanent bool     `json:"permanent,omitempty" doc:"Set to true to create a successor that never expires."`
	Secret    string   `json:"secret,omitempty" maxLength:"64" doc:"The successor's secret, if you want to generate it yourself so that you can repeat the request. It consists of ubt_, the first 8 hex digits of the SHA-256 of the old token's ID, 8 random hex digits, an underscore, and 32 random characters from a-z and 2-7."`
}

// SetIssuer is the body of PUT /v1/issuers/{issuer}.
type SetIssuer struct {
	URL     string `json:"url" doc:"The issuer's URL, which must match the iss claim of its tokens."`
	CA      string `json:"ca,omitempty" maxLength:"16384" doc:"The CA certificates (PEM) to trust when downloading the signing keys. Not used if you supply keys."`
	Keys    string `json:"keys,omitempty" maxLength:"60000" doc:"The issuer's signing keys, as the text of a JSON Web Key Set. If omitted, the nodes download them from the issuer."`
	Replace bool   `json:"replace,omitempty" doc:"Set to true to overwrite an existing issuer that has the same name but different settings."`
}

// SetWorkload is the body of PUT /v1/users/{user}/workloads/{name}.
type SetWorkload struct {
	bus.WorkloadRule
	Replace bool `json:"replace,omitempty" doc:"Set to true to overwrite an existing workload login that has the same name but a different rule."`
}

// TestWorkloadToken is the body of POST /v1/workloads/test.
type TestWorkloadToken struct {
	Token string `json:"token" maxLength:"60000" doc:"The token to test, as issued by a platform such as Kubernetes or GitHub Actions."`
}

// SetSSO is the body of PUT /v1/sso.
type SetSSO struct {
	SSO bus.SSOSettings `json:"sso"`
}
