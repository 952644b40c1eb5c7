package join

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/diag"
)

// This file turns what a node has read from a token into the findings of unibusctl sso test. It does no I/O.

// diagnose fills in the report of a test sign-in, and explains why the user's groups or name are missing, if they are.
// Each finding gives the fix first, and then the problem.
//
// actual is what a node read from the user's tokens with the current settings. ifUserinfoOn is what it would read if it
// also asked the provider's userinfo endpoint ("userinfo: true"), or zero if that wasn't tried.
func (r *SSOReport) diagnose(settings bus.SSOSettings, actual, ifUserinfoOn inspection) {
	decodeClaims(actual.Claims, &r.Claims)
	decodeClaims(cmp.Or(actual.Userinfo, ifUserinfoOn.Userinfo), &r.Userinfo)
	r.Handle = actual.Handle // the username
	r.Groups = append([]string{}, actual.Groups...)
	r.Rooms = grantedRooms(settings, actual.Groups)
	if actual.Rejected != "" { // the rejection already has a finding
		return
	}

	r.diagnoseGroups(settings, actual, ifUserinfoOn)
	r.diagnoseUsername(actual, ifUserinfoOn)
}

// diagnoseGroups adds a finding with the most likely reason if the user is in none of the configured groups. actual is
// what a node read from the tokens, and ifUserinfoOn what it would read with "userinfo: true".
func (r *SSOReport) diagnoseGroups(settings bus.SSOSettings, actual, ifUserinfoOn inspection) {
	claim := cmp.Or(settings.Claim, protocol.SSOClaim)
	isUserInGroup := func(g bus.SSOGroup) bool { return slices.Contains(actual.Groups, g.Group) }
	providerOmitsGroups := r.Claims["_claim_names"] != nil || r.Claims["hasgroups"] != nil
	switch {
	case slices.ContainsFunc(settings.Groups, isUserInGroup): // the groups are fine
	case actual.HasGroups: // the provider sends groups, but not the configured ones
		r.addFixAndProblem(diag.Critical, r.fixForUnlistedGroups(settings), "none of your groups is listed under groups, so you could not sign in")
	case ifUserinfoOn.HasGroups: // it sends them only at the userinfo endpoint
		r.addFixAndProblem(diag.Critical, "set userinfo: true", "the claim %q is at the userinfo endpoint, and not in the ID token", claim)
	case actual.GroupsUnreadable && providerOmitsGroups:
		r.addFixAndProblem(diag.Critical, "let the provider send only the groups that are assigned to the client, or app roles with claim: roles",
			"you are in too many groups for the provider to list them in a token")
	case actual.GroupsUnreadable: // the claim is there, but can't be parsed
		r.addFixAndProblem(diag.Critical, cmp.Or(r.suggestClaim(settings), "set claim to a list of names, one name, or a map with names as keys"),
			"the claim %q has an unknown form", claim)
	default:
		r.addFixAndProblem(diag.Critical, cmp.Or(r.suggestClaim(settings),
			"test with an account that is in a group. If yours is, add the claim at the provider (a mapper or a scope), or set claim"),
			"the provider sends no claim %q", claim)
	}

	// Groups from the userinfo endpoint are fetched with the access token. Without at_hash, nothing ties that token to
	// the ID token.
	if actual.Userinfo != "" && actual.HasGroups && r.Claims["at_hash"] == nil {
		r.addFixAndProblem(diag.Warning, "put the groups into the ID token, or make sure that all clients of the provider get the same groups",
			"the ID token has no at_hash, so a user may be able to present the groups of another client's access token")
	}
}

// diagnoseUsername adds a finding if no username can be derived from the claims that a node read, actual. ifUserinfoOn is
// what it would read with "userinfo: true".
func (r *SSOReport) diagnoseUsername(actual, ifUserinfoOn inspection) {
	switch {
	case actual.Handle != "": // it can
	case ifUserinfoOn.Handle != "":
		// If the groups are only at the userinfo endpoint too, diagnoseGroups suggests this fix, so don't repeat it.
		if !ifUserinfoOn.HasGroups || actual.HasGroups {
			r.addFixAndProblem(diag.Warning, "set userinfo: true", "your name is at the userinfo endpoint, and not in the ID token")
		}
	default:
		r.addFixAndProblem(diag.Warning, "add profile or email to scopes, or let users run join with --handle NAME",
			"the provider sends no name from which a handle can be made")
	}
}

// checkTokenAge adds a finding if the provider backdates its tokens so far that users lose much of their access time.
// That time is the "lasts" setting, and counts from when the token was issued. now is when the token arrived.
func (r *SSOReport) checkTokenAge(settings bus.SSOSettings, now time.Time) {
	issuedAt, _ := r.Claims["iat"].(json.Number)
	seconds, err := issuedAt.Float64()
	if err != nil {
		return
	}

	age := now.Sub(time.Unix(int64(seconds), 0)).Truncate(time.Second)
	accessDuration := time.Duration(settings.Lasts) * time.Second
	const problem = "the provider dates its tokens %s back, and lasts counts from then: "
	fix := fmt.Sprintf("add %s to lasts, or correct the clock of the provider or of this machine", bus.BriefDuration(age))
	switch {
	case age >= accessDuration:
		r.addFixAndProblem(diag.Critical, fix, problem+"nobody could sign in", bus.BriefDuration(age))
	case age > max(time.Minute, accessDuration/4):
		r.addFixAndProblem(diag.Warning, fix, problem+"access would last %s", bus.BriefDuration(age), bus.BriefDuration(accessDuration-age))
	}
}

func decodeClaims(text string, into *map[string]any) {
	d := json.NewDecoder(strings.NewReader(text))
	d.UseNumber()
	_ = d.Decode(into) // text is empty if the node read no claims
}

// grantedRooms returns the rooms that the settings grant to members of these groups, each with the strongest role.
func grantedRooms(settings bus.SSOSettings, groups []string) []bus.InvitedRoom {
	roles := map[bus.RoomID]bus.RoomRole{}
	for _, g := range settings.Groups {
		for _, r := range g.Rooms {
			if slices.Contains(groups, g.Group) && roles[r.Room].Rank() < r.Role.Rank() {
				roles[r.Room] = r.Role
			}
		}
	}

	rooms := []bus.InvitedRoom{}
	for _, id := range slices.Sorted(maps.Keys(roles)) {
		rooms = append(rooms, bus.InvitedRoom{Room: id, Role: roles[id]})
	}
	return rooms
}

// fixForUnlistedGroups returns advice for a user none of whose groups is listed in the settings. It first looks for a
// group that the provider merely spells differently.
func (r *SSOReport) fixForUnlistedGroups(settings bus.SSOSettings) string {
	for _, g := range settings.Groups {
		for _, sent := range r.Groups {
			// Providers send paths (/oncall), prefixes (org:oncall) and distinguished names (cn=oncall,ou=groups).
			parts := strings.FieldsFunc(sent, func(c rune) bool { return strings.ContainsRune("/:=,@", c) })
			if slices.ContainsFunc(append(parts, sent), func(part string) bool { return strings.EqualFold(part, g.Group) }) {
				return fmt.Sprintf("under groups, write %q instead of %q: names must match exactly", sent, g.Group)
			}
		}
	}
	return cmp.Or(r.suggestClaim(settings), "list one of your groups under groups, or test with an account that is in a listed one")
}

// suggestClaim looks for a claim that names one of the configured groups, and returns advice on the settings that would
// read it. It returns "" if there is none.
func (r *SSOReport) suggestClaim(settings bus.SSOSettings) string {
	isGroup := func(value any) bool {
		return slices.ContainsFunc(settings.Groups, func(g bus.SSOGroup) bool { return value == any(g.Group) })
	}

	if path := findGroupClaim(r.Claims, isGroup); path != "" {
		return fmt.Sprintf("set claim: %q", path)
	}
	if path := findGroupClaim(r.Userinfo, isGroup); path != "" {
		return fmt.Sprintf("set claim: %q and userinfo: true", path)
	}
	return ""
}

// profileClaims are standard claims that many providers let users edit, or that cannot hold groups. Reading groups from them
// would let users choose their own rooms.
var profileClaims = []string{
	"sub", "aud", "azp", "name", "given_name", "middle_name", "family_name", "nickname", "preferred_username", "email", "address",
}

// findGroupClaim returns the dotted path of the first claim that names a group, or "". A claim can name a group as a
// string, in a list, or as a key of an object.
func findGroupClaim(claims map[string]any, isGroup func(any) bool) string {
	for _, name := range slices.Sorted(maps.Keys(claims)) {
		// Skip the standard profile claims, which cannot hold groups or which users may be able to edit.
		if slices.Contains(profileClaims, name) {
			continue
		}

		switch value := claims[name].(type) {
		case string:
			if isGroup(value) {
				return name
			}
		case []any:
			if slices.ContainsFunc(value, isGroup) {
				return name
			}
		case map[string]any:
			if inner := findGroupClaim(value, isGroup); inner != "" {
				return name + "." + inner
			}
			for key := range value {
				if isGroup(key) {
					return name
				}
			}
		}
	}
	return ""
}

// fixForRejection returns the fix for a token that a node has rejected or could not verify.
func fixForRejection(result inspection) string {
	mentions := func(words ...string) bool {
		return slices.ContainsFunc(words, func(w string) bool { return strings.Contains(result.Rejected, w) })
	}

	switch {
	case mentions("x509:"):
		return "put the CA that has signed the provider's certificate into ca, as PEM text"
	case result.Unreachable && mentions("userinfo endpoint"):
		return "let the nodes reach the provider's userinfo endpoint, or add the groups to the ID token and set userinfo: false"
	case result.Unreachable:
		return "let every node reach the provider: check DNS and the firewall, or set HTTPS_PROXY for the service unibus-membership"
	case mentions("from the future", "expired", "nbf"):
		return "run NTP on the nodes and on the provider"
	case mentions("malformed jwt"):
		return "let the provider sign ID tokens with a key pair, such as RS256, and not encrypt them"
	case mentions("different provider"):
		return "make the provider use one public URL for its configuration and its tokens, and set issuer to it"
	case mentions("audience", "another client"):
		return "check client, and remove other audiences from the ID token at the provider"
	}
	return "check that the client at the provider is an OpenID Connect client with the authorization code flow"
}
