package bus

import (
	"cmp"
	"crypto/x509"
	"maps"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode/utf8"
)

// SSOActor is the name recorded as the author of changes made by single sign-on. It appears in User.CreatedBy of users
// registered that way, and in Membership.AddedBy of memberships granted by a group.
const SSOActor = "sso"

// SSO is the record of the single sign-on (OIDC) settings. The bucket UNIBUS_users stores it under the key sso.
type SSO struct {
	V int `json:"v"`
	SSOSettings
	ChangedAt time.Time `json:"changed_at"`
	ChangedBy string    `json:"changed_by"` // nkey of the admin, or "direct"
}

// SSOVersion is the only format version of the SSO record: see UserVersion.
const SSOVersion = 1

// SSOSettings configure single sign-on: the OIDC provider, how long a sign-in is valid, and which rooms each group
// grants.
type SSOSettings struct {
	Issuer string     `json:"issuer" doc:"The identity provider's URL. An empty string turns single sign-on off."`
	Client string     `json:"client" doc:"The OIDC client ID that is registered for unibus."`
	Lasts  int64      `json:"lasts_seconds" doc:"How many seconds a user's access lasts after the identity provider issued their newest token."`
	SignIn int64      `json:"sign_in_seconds" doc:"The maximum number of seconds that access lasts after an interactive sign-in, even if the token is refreshed."`
	Groups []SSOGroup `json:"groups" doc:"The identity provider's groups that may sign in, with the access that each one gives."`

	Claim        string `json:"claim,omitempty" doc:"The ID token claim that lists the user's groups (default: groups). Use dots to select a nested claim."`
	Scopes       string `json:"scopes,omitempty" doc:"The OIDC scopes to request. The default is openid and profile, plus groups and offline_access if the provider supports them."`
	Params       string `json:"params,omitempty" doc:"Extra parameters for the identity provider's sign-in page, formatted as a URL query string."`
	Redirect     string `json:"redirect,omitempty" doc:"The OIDC redirect URI. The default is http://127.0.0.1/."`
	ClientSecret string `json:"client_secret,omitempty" doc:"The OIDC client secret, for providers that require one even for public clients. It isn't confidential, because every client can read it."`
	CA           string `json:"ca,omitempty" maxLength:"16384" doc:"The CA certificates (PEM) to trust when connecting to the identity provider. If omitted, the system CAs are used."`
	NoReplace    bool   `json:"no_replace,omitempty" doc:"Normally, a user who has lost their private key can register a new one by signing in again. If true, they can't."`

	// Previous lists the issuers and clients that were configured earlier. In a
	// request, nil keeps the stored list unless Issuer or Client changes.
	Previous []SSOProvider `json:"previous,omitzero" doc:"The OIDC issuers and client IDs that were configured earlier, which existing users may still be linked to. If an update omits this, the saved list is kept, unless the update also changes the OIDC issuer or client ID."`
	// Userinfo makes nodes read the groups from the provider's userinfo endpoint if the ID token has none. Clients then send their
	// access token to the nodes. In a request, nil keeps the stored value unless Issuer or
	// Client changes.
	//
	// It is a setting rather than an automatic fallback, because the access token may also be valid for other services.
	Userinfo *bool `json:"userinfo,omitempty" doc:"If true, groups are also read from the provider's userinfo endpoint. If an update omits this, the saved value is kept, unless the update also changes the OIDC issuer or client ID."`
}

// UsesUserinfo reports whether Userinfo is set and true.
func (s SSOSettings) UsesUserinfo() bool { return s.Userinfo != nil && *s.Userinfo }

// ClientConfig returns the public settings that a client needs to sign in. The caller must fill in the Challenge field.
func (s SSOSettings) ClientConfig() SSOClientConfig {
	c := SSOClientConfig{
		Issuer: s.Issuer, ClientID: s.Client, Redirect: cmp.Or(s.Redirect, SSORedirect), Renews: s.NeedsRefresh(),
		Scopes: s.Scopes, Params: s.Params, ClientSecret: s.ClientSecret, CA: s.CA, Userinfo: s.UsesUserinfo(),
	}

	// Google includes the claim hd (hosted domain) only if the email scope is requested.
	if c.Scopes == "" && s.Claim == "hd" {
		c.Scopes = "openid profile email"
	}
	return c
}

// SSOProvider is an issuer and client ID that were configured earlier, and that existing accounts may still refer to.
type SSOProvider struct {
	Issuer string `json:"issuer"`
	Client string `json:"client"`
	Same   bool   `json:"same_provider" doc:"True if people's IDs (the sub claim) are the same under this earlier OIDC issuer and client ID as under the current ones. They are then recognised as the same users, and stay revoked or suspended if they were."`
}

// PreviousOf finds the earlier identity provider that a user's single sign-on identity belongs to. It searches
// s.Previous by issuer and client ID. If that provider isn't listed, it returns the zero value and false.
func (s SSOSettings) PreviousOf(identity Account) (provider SSOProvider, listed bool) {
	for _, previous := range s.Previous {
		if previous.Issuer == identity.Issuer && previous.Client == identity.Client {
			return previous, true
		}
	}
	return provider, false
}

// SSOGroup maps a group of the identity provider to the rooms and application accounts that it grants.
type SSOGroup struct {
	Group string        `json:"group"`
	Rooms []InvitedRoom `json:"rooms"`

	// In a request, nil Accounts keeps the group's stored list unless Issuer or Client changes.
	Accounts []AccountAccess `json:"app_accounts,omitzero" doc:"The application accounts that the group's members can use. If an update omits this, the saved list is kept, unless the update also changes the OIDC issuer or client ID."`

	// Role is Auditor if the group gives that role. In a request, Member removes it, and "" keeps the
	// group's stored role unless Issuer or Client changes.
	Role Role `json:"role,omitempty" doc:"Set to auditor to make the group's members auditors, or member for no special role. If an update omits this, the saved value is kept, unless the update also changes the OIDC issuer or client ID."`
}

// validateAccounts checks the application accounts that each group grants, and that they fit into a user's record for
// any combination of groups.
func (s SSOSettings) validateAccounts() error {
	// The worst case is a user who gets every account, each with the largest permissions that any group grants.
	largest := map[AppAccount]AccountAccess{}
	for _, g := range s.Groups {
		if err := ValidateAccountAccess(g.Accounts); err != nil {
			return err
		}
		for _, a := range g.Accounts {
			if a.storedSize() >= largest[a.Account].storedSize() {
				largest[a.Account] = a
			}
		}
	}
	return ValidateAccountAccess(slices.Collect(maps.Values(largest)))
}

// The defaults and limits of SSOSettings.
const (
	DefaultSignInTTL = 7 * 24 * time.Hour
	SSORedirect      = "http://127.0.0.1/"

	minSSOLifetime, maxSSOLifetime = 10 * time.Second, 366 * 24 * time.Hour
	maxSSOGroups                   = 200
	maxSSOPrevious                 = 20
	maxSSORooms                    = 500 // total over all groups
)

// reservedAuthParams are the parameters of the authorization request that unibusctl sets itself.
var reservedAuthParams = []string{
	"client_id", "response_type", "redirect_uri", "scope", "state", "nonce",
	"code_challenge", "code_challenge_method",
}

// Validate checks the provider, the sign-in durations, the earlier providers and what each group grants. Settings
// without an issuer turn single sign-on off, and are always valid.
func (s SSOSettings) Validate() error {
	if s.Issuer == "" {
		return nil
	}

	accessLifetime := time.Duration(s.Lasts) * time.Second  // counted from the provider's newest token
	signInLifetime := time.Duration(s.SignIn) * time.Second // counted from the last interactive sign-in
	params, paramsErr := url.ParseQuery(s.Params)
	switch {
	case !isSecureURL(s.Issuer):
		return E(Invalid, "invalid issuer %s: it must be the https:// address of the identity provider", QuoteInput(s.Issuer))
	case !isValidSSOName(s.Client):
		return E(Invalid, "invalid client %s: it must be the client ID registered for unibus at the identity provider",
			QuoteInput(s.Client))
	case s.Lasts < 1 || s.SignIn < 1 || accessLifetime < minSSOLifetime ||
		s.SignIn > int64(maxSSOLifetime/time.Second) || accessLifetime > signInLifetime:
		return E(Invalid, "sso.lasts must be at least 10s and no longer than sso.sign_in, which can be at most 366d")
	case s.Redirect != "" && !isLoopbackURL(s.Redirect):
		return E(Invalid, "invalid redirect %s: it must be http://127.0.0.1/ or http://localhost/, with an optional port",
			QuoteInput(s.Redirect))
	case paramsErr != nil || slices.ContainsFunc(reservedAuthParams, params.Has):
		return E(Invalid, "invalid params %s: use NAME=VALUE&..., and leave out the parameters that unibus sets during sign-in",
			QuoteInput(s.Params))
	case s.CA != "" && !x509.NewCertPool().AppendCertsFromPEM([]byte(s.CA)):
		return E(Invalid, "sso.ca has no certificate: it must contain the text of a PEM file")
	case len(s.Groups) > maxSSOGroups:
		return E(Invalid, "at most %d groups may be listed", maxSSOGroups)
	case len(s.Previous) > maxSSOPrevious:
		return E(Invalid, "sso.previous may have at most %d entries", maxSSOPrevious)
	}

	if err := s.validatePrevious(); err != nil {
		return err
	}
	if err := s.validateGroups(); err != nil {
		return err
	}
	return s.validateAccounts()
}

// validatePrevious checks that each earlier provider is valid, and differs from the current one and from the others.
func (s SSOSettings) validatePrevious() error {
	seenProviders := map[[2]string]bool{{s.Issuer, s.Client}: true}
	for _, p := range s.Previous {
		key := [2]string{p.Issuer, p.Client}
		if !isSecureURL(p.Issuer) || !isValidSSOName(p.Client) || seenProviders[key] {
			return E(Invalid, "invalid entry %s in sso.previous: each entry must have an earlier issuer and client, and be listed once",
				QuoteInput(p.Issuer))
		}
		seenProviders[key] = true
	}
	return nil
}

// validateGroups checks the name, role and rooms of each group.
func (s SSOSettings) validateGroups() error {
	roomCount := 0
	seenGroups := map[string]bool{}
	for _, g := range s.Groups {
		if !isValidSSOName(g.Group) || seenGroups[g.Group] {
			return E(Invalid, "invalid group %s: each group must have a name, and be listed once", QuoteInput(g.Group))
		}
		seenGroups[g.Group] = true
		if g.Role != "" && g.Role != Member && g.Role != Auditor {
			return E(Invalid, "invalid role for group %s: the only role that a group can give is auditor", QuoteInput(g.Group))
		}

		for _, r := range g.Rooms {
			if _, err := ParseRoomID(string(r.Room)); err != nil {
				return err
			}
			if _, err := ParseRoomRole(string(r.Role)); err != nil {
				return err
			}
			if r.Topics != nil {
				return E(Invalid, "group %s cannot have topic permissions: single sign-on groups always give access to whole rooms",
					QuoteInput(g.Group))
			}
		}
		roomCount += len(g.Rooms)
	}

	if roomCount > maxSSORooms {
		return E(Invalid, "groups may grant at most %d rooms in all", maxSSORooms)
	}
	return nil
}

// Validate checks the record's version and its single sign-on settings.
func (s SSO) Validate() error {
	if s.V != SSOVersion {
		return E(Invalid, "version %d of the record of the provider is not %d", s.V, SSOVersion)
	}
	return s.SSOSettings.Validate()
}

// NeedsRefresh reports whether a client must refresh its token between two interactive sign-ins.
func (s SSOSettings) NeedsRefresh() bool { return s.Lasts < s.SignIn }

// Limits in bytes on what the settings of single sign-on store.
const (
	maxSSONameLength = 200
	maxSSOURLLength  = 500
)

func isValidSSOName(s string) bool {
	return s != "" && len(s) <= maxSSONameLength && utf8.ValidString(s) &&
		!strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r == 0x7f })
}

// isSecureURL reports whether s is an https URL, or an http URL of a loopback host. It must not have a login, a query
// or a fragment.
func isSecureURL(s string) bool {
	u, err := url.Parse(s)
	if err != nil || u.Host == "" || u.User != nil || u.RawQuery != "" || u.Fragment != "" || len(s) > maxSSOURLLength {
		return false
	}
	return u.Scheme == "https" || (u.Scheme == "http" && isLoopback(u.Hostname()))
}

func isLoopbackURL(s string) bool {
	u, err := url.Parse(s)
	return err == nil && u.Scheme == "http" && u.User == nil && u.RawQuery == "" && u.Fragment == "" &&
		isLoopback(u.Hostname())
}

func isLoopback(host string) bool {
	ip := net.ParseIP(host)
	return host == "localhost" || (ip != nil && ip.IsLoopback())
}

// Account is the single sign-on account of a user. Issuer, client and subject identify the person; names and email
// addresses do not.
type Account struct {
	Issuer     string    `json:"issuer"`
	Client     string    `json:"client" doc:"The OIDC client ID that unibus used when this person signed in."`
	Subject    string    `json:"subject" doc:"The person's ID at the identity provider (the sub claim)."`
	Groups     []string  `json:"groups" doc:"The groups in the person's newest token. Only groups that are configured in unibus are listed."`
	SignedInAt time.Time `json:"signed_in_at" doc:"When the person last signed in interactively."`
	SeenAt     time.Time `json:"seen_at" doc:"When the identity provider last issued this person an ID token that listed a group with access to unibus."`

	// LacksAt is the issue time of a token, newer than SeenAt, that contained none of the configured groups. If Groups is
	// still not empty, that token had no groups claim at all. The provider then seemed misconfigured, so the user's access
	// is left to expire.
	LacksAt *time.Time `json:"lacks_at,omitempty" doc:"Set if the person's latest ID token listed none of the groups that give access to unibus. This is when that token was issued. If it had no groups claim at all, the provider may be misconfigured, so the user keeps their access until it expires."`
	// Until is an expiry that an admin has set. Signing in does not extend access beyond it.
	Until *time.Time `json:"until,omitempty" doc:"A final expiry time for the user's access, set by an admin. Signing in normally extends access, but never beyond this time."`
}

// Validate checks that the account's issuer, client, subject, SignedInAt and SeenAt are set.
func (a Account) Validate() error {
	if a.Issuer == "" || a.Client == "" || a.Subject == "" || a.SignedInAt.IsZero() || a.SeenAt.IsZero() {
		return E(Invalid, "an account needs an issuer, a client, a subject, and the times of its sign-in and last token")
	}
	return nil
}

// Same reports whether two records are about the same person at the provider.
func (a Account) Same(b Account) bool {
	return a.Issuer == b.Issuer && a.Client == b.Client && a.Subject == b.Subject
}

// BelongsTo reports whether the account comes from the identity provider configured in s. It matches the current issuer
// and client, and earlier ones that are marked as the same provider. The subject alone is not enough, because another
// provider may use the same subjects.
func (a Account) BelongsTo(s SSOSettings) bool {
	previous, _ := s.PreviousOf(a)
	return (a.Issuer == s.Issuer && a.Client == s.Client) || (previous.Same && s.Issuer != "")
}

// Expiry returns when the access of a single sign-on user expires. That is the earliest of three limits: one counted
// from the provider's newest token, one counted from the last interactive sign-in, and any expiry that an admin has
// set. It depends only on the times in the record, so a replayed token changes nothing.
func (a Account) Expiry(s SSOSettings) time.Time {
	expiry := a.SeenAt.Add(time.Duration(s.Lasts) * time.Second) // only tokens with a configured group count
	if signInExpiry := a.SignedInAt.Add(time.Duration(s.SignIn) * time.Second); signInExpiry.Before(expiry) {
		expiry = signInExpiry
	}
	if a.Until != nil && a.Until.Before(expiry) {
		expiry = *a.Until
	}
	return expiry
}

// LastTokenTime returns the issue time of the newest token that was applied to the account.
func (a Account) LastTokenTime() time.Time {
	if a.LacksAt != nil && a.LacksAt.After(a.SeenAt) {
		return *a.LacksAt
	}
	return a.SeenAt
}

// SSOClientConfig has the public settings that a client needs to sign in.
type SSOClientConfig = SSOOffer

// SSOOffer is the name of [SSOClientConfig] in the OpenAPI document, whose schemas are named after the Go types.
type SSOOffer struct {
	Issuer       string `json:"issuer"`
	ClientID     string `json:"client_id"`
	Redirect     string `json:"redirect"`
	Renews       bool   `json:"renews" doc:"True if each ID token only gives access for part of the time between interactive sign-ins. The client must then keep refreshing its ID token to keep its access."`
	Challenge    string `json:"challenge" doc:"A string that is valid for an hour. Hash it into the OIDC nonce as described in GET /sso, and then send it to POST /v1/enroll with the ID token."`
	Scopes       string `json:"scopes,omitempty"`
	Params       string `json:"params,omitempty"`
	ClientSecret string `json:"client_secret,omitempty"`
	CA           string `json:"ca,omitempty"`
	Userinfo     bool   `json:"userinfo,omitempty" doc:"True if the client must send its OAuth access token as well as its ID token, so that unibus can read the user's groups from the provider's userinfo endpoint."`
}

// AllowsEndpoint reports whether it is safe to send tokens to, or read keys from, a URL in the identity provider's
// configuration. The URL must use TLS, unless both it and the issuer are on the loopback interface.
func (o SSOOffer) AllowsEndpoint(endpoint string) bool {
	u, err := url.Parse(endpoint)
	if err != nil || u.Host == "" {
		return false
	}
	isLocal := u.Scheme == "http" && isLoopback(u.Hostname()) && isLoopbackURL(o.Issuer)
	return u.Scheme == "https" || isLocal
}

// SignIn is the request to sign in with an OIDC ID token.
type SignIn struct {
	IDToken   string `json:"id_token"`
	Challenge string `json:"challenge,omitempty"` // empty for a refreshed token
	Handle    Handle `json:"handle,omitempty"`
	Replace   bool   `json:"replace,omitempty"` // this key replaces the account's key on another machine

	// AccessToken lets a node read the groups from the provider's userinfo endpoint. Set it only if SSOClientConfig.Userinfo is
	// true, because the token may be valid for other services too.
	AccessToken string `json:"access_token,omitempty"`
}

// HandleFrom derives a handle from a name or email address. It returns "" if that is not possible.
func HandleFrom(name string) Handle {
	name, _, _ = strings.Cut(name, "@")
	if isHandle(name) {
		return Handle(name)
	}
	return Handle(suggestName(name, maxNameLength, isHandle))
}
