package accessfile

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
)

// SSO is the single sign-on (OIDC) section. SSO users are not listed in the file; their groups determine their access.
// A missing section changes nothing.
type SSO struct {
	Issuer string                                 `yaml:"issuer" json:"issuer"` // "none" disables single sign-on
	Client string                                 `yaml:"client,omitempty" json:"client,omitempty"`
	SignIn string                                 `yaml:"sign_in,omitempty" json:"sign_in,omitempty"` // interval between interactive sign-ins; empty means 7d
	Lasts  string                                 `yaml:"lasts,omitempty" json:"lasts,omitempty"`     // how long access lasts after a token refresh; empty means SignIn
	Groups map[string]map[bus.RoomID]bus.RoomRole `yaml:"groups,omitempty" json:"groups,omitempty"`

	// Auditors lists the groups in Groups that give the role auditor. A file older than Version3 cannot have this list, and
	// leaves the cluster's auditor groups unchanged.
	Auditors []string `yaml:"auditors,omitempty" json:"auditors,omitempty"`

	Claim        string `yaml:"claim,omitempty" json:"claim,omitempty"`
	Scopes       string `yaml:"scopes,omitempty" json:"scopes,omitempty"`
	Params       string `yaml:"params,omitempty" json:"params,omitempty"`
	Redirect     string `yaml:"redirect,omitempty" json:"redirect,omitempty"`
	ClientSecret string `yaml:"client_secret,omitempty" json:"client_secret,omitempty"`
	CA           Text   `yaml:"ca,omitempty" json:"ca,omitempty"`           // the text of a PEM file
	Replace      *bool  `yaml:"replace,omitempty" json:"replace,omitempty"` // nil: people may replace their own key by signing in

	Previous *[]PreviousProvider `yaml:"previous,omitempty" json:"previous,omitempty"` // if nil, see SettingOrDefault
	Userinfo *bool               `yaml:"userinfo,omitempty" json:"userinfo,omitempty"` // if nil, see SettingOrDefault
}

// noIssuer is the issuer value that disables single sign-on.
const noIssuer = "none"

// settings validates the sso section, and converts it to the settings that the cluster stores. The groups' account
// grants are not included, because they come from the accounts section.
func (s SSO) settings() (settings bus.SSOSettings, err error) {
	if s.Issuer == noIssuer {
		return bus.SSOSettings{Groups: []bus.SSOGroup{}}, nil
	}
	if s.Issuer == "" {
		return settings, bus.E(bus.Invalid, "sso.issuer is missing: set it to the identity provider's URL, or to none to turn off single sign-on")
	}

	// SignIn is how often users must sign in interactively. Lasts is how long access lasts after a token refresh, and
	// defaults to the same.
	signInInterval := bus.DefaultSignInTTL
	if s.SignIn != "" {
		signInInterval, err = bus.ParseSeconds(s.SignIn)
	}
	accessDuration := signInInterval
	if s.Lasts != "" && err == nil {
		accessDuration, err = bus.ParseSeconds(s.Lasts)
	}
	if err != nil {
		return settings, err
	}

	settings = bus.SSOSettings{
		Issuer: s.Issuer, Client: s.Client, Lasts: int64(accessDuration / time.Second), SignIn: int64(signInInterval / time.Second), Groups: []bus.SSOGroup{},
		Claim: s.Claim, Scopes: s.Scopes, Params: s.Params, Redirect: s.Redirect, ClientSecret: s.ClientSecret, CA: string(s.CA),
		NoReplace: s.Replace != nil && !*s.Replace, // whether signing in must not replace a user's key
	}
	if s.Userinfo != nil && *s.Userinfo {
		settings.Userinfo = new(true)
	}

	for _, name := range slices.Sorted(maps.Keys(s.Groups)) {
		g := bus.SSOGroup{Group: name, Rooms: []bus.InvitedRoom{}}
		for _, id := range slices.Sorted(maps.Keys(s.Groups[name])) {
			g.Rooms = append(g.Rooms, bus.InvitedRoom{Room: id, Role: s.Groups[name][id]})
		}
		if slices.Contains(s.Auditors, name) {
			g.Role = bus.Auditor
		}
		settings.Groups = append(settings.Groups, g)
	}
	for _, name := range s.Auditors {
		if _, listed := s.Groups[name]; !listed {
			return settings, bus.E(bus.Invalid, "group %.100q is listed in sso.auditors but missing from sso.groups", name)
		}
	}

	// Previous lists the identity providers that the cluster used before.
	if s.Previous != nil {
		for _, p := range *s.Previous {
			if p.Same == nil {
				return settings, bus.E(bus.Invalid, "the sso.previous entry %.100q needs same_provider: true or false", p.Issuer)
			}
			settings.Previous = append(settings.Previous, bus.SSOProvider{Issuer: p.Issuer, Client: p.Client, Same: *p.Same})
		}
	}
	return settings, settings.Validate()
}

// SSOSettings returns the single sign-on settings that a cluster with the current settings would have after f is
// applied. They are zero if f has no sso section.
func (f File) SSOSettings(current bus.SSOSettings) (bus.SSOSettings, error) {
	if f.SSO == nil {
		return bus.SSOSettings{}, nil
	}

	want, err := f.SSO.settings()
	if err != nil {
		return want, err
	}
	if want.Scopes != current.Scopes && want.Scopes != "" && !slices.Contains(strings.Fields(want.Scopes), "openid") { // scopes that the cluster already has are accepted as they are
		return want, bus.E(bus.Invalid, "sso.scopes is invalid: separate the scopes with spaces, and one of them must be openid")
	}

	// Keep the settings that an older file version can't state, as long as the provider stays the same. Previous lists
	// earlier providers, and Userinfo says whether to query the provider's userinfo endpoint.
	sameProvider := current.Issuer == want.Issuer && current.Client == want.Client
	if _, stated := SettingOrDefault(f, f.SSO.Previous, nil); !stated && sameProvider {
		want.Previous = current.Previous
	}
	if _, stated := SettingOrDefault(f, f.SSO.Userinfo, false); !stated && sameProvider {
		want.Userinfo = current.Userinfo
	}

	// Fill in each group's account grants.
	for i, g := range want.Groups {
		var currentAccounts []bus.AccountAccess
		if n := slices.IndexFunc(current.Groups, func(old bus.SSOGroup) bool { return old.Group == g.Group }); n >= 0 && sameProvider {
			currentAccounts = current.Groups[n].Accounts
			if f.Version < Version3 {
				want.Groups[i].Role = current.Groups[n].Role // this file version can't state a group's role
			}
		}
		if want.Groups[i].Accounts, err = f.groupAccounts(g.Group, currentAccounts); err != nil {
			return want, err
		}
	}
	return want, want.Validate()
}

// FormatSeconds returns a duration as an access file writes it.
func FormatSeconds(s int64) string {
	const secondsPerDay = 24 * 60 * 60
	if s%secondsPerDay == 0 {
		return fmt.Sprintf("%dd", s/secondsPerDay)
	}
	return bus.BriefDuration(time.Duration(s) * time.Second)
}

// PreviousProvider records an earlier OIDC issuer and client, and whether it is the same provider as the current one.
type PreviousProvider struct {
	Issuer string `yaml:"issuer" json:"issuer"`
	Client string `yaml:"client" json:"client"`
	Same   *bool  `yaml:"same_provider" json:"same_provider"` // required, because neither value is a safe default
}
