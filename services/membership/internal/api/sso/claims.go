package sso

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// claimSet holds the claims of an ID token or of a userinfo response.
type claimSet = map[string]json.RawMessage

// findClaim returns the value of a claim, or nil if it is absent or null. Dots in name lead into nested objects, as in
// realm_access.roles. Keys may contain dots themselves, so the longest matching key wins. ok is false if the path leads
// through a value that is not an object.
func findClaim(claims claimSet, name string) (value json.RawMessage, ok bool) {
	// Try the whole name as a key, and then each shorter prefix that ends before a dot.
	for end := len(name); end > 0; end = strings.LastIndexByte(name[:end], '.') {
		value = claims[name[:end]]
		if value == nil || string(value) == "null" {
			continue
		}
		if end == len(name) {
			return value, true
		}

		var inner claimSet
		if json.Unmarshal(value, &inner) != nil {
			return nil, false
		}
		return findClaim(inner, name[end+1:])
	}
	return nil, true
}

// parseGroups returns the groups in a claim, which is a list, a single string, or an object with a key for each group.
// An empty claim name selects the default, protocol.SSOClaim. It returns nil if the claim is absent or has another form.
func parseGroups(claims claimSet, claim string) []string {
	raw, _ := findClaim(claims, cmp.Or(claim, protocol.SSOClaim))
	if raw == nil {
		return nil
	}

	list := []string{}
	if json.Unmarshal(raw, &list) == nil {
		return list
	}

	var single string
	if json.Unmarshal(raw, &single) == nil {
		return []string{single}
	}

	var byName map[string]any
	if json.Unmarshal(raw, &byName) != nil {
		return nil
	}
	groups := []string{}
	for name, value := range byName {
		switch value := value.(type) {
		case map[string]any: // Zitadel describes each role in an object
			groups = append(groups, name)
		case bool:
			if value {
				groups = append(groups, name)
			}
		default: // the keys aren't group names, as in {"roles": [...]}
			return nil
		}
	}
	slices.Sort(groups)
	return groups
}

// groupsUnreadable reports whether claims indicate that the user has groups but do not list them in a usable form.
// Either the claim has an unexpected type, or the groups did not fit in the token (distributed claims, or Entra ID's
// hasgroups).
func groupsUnreadable(claims claimSet, claim string) bool {
	claim = cmp.Or(claim, protocol.SSOClaim)
	if parseGroups(claims, claim) != nil {
		return false
	}

	// With OIDC distributed claims, _claim_names lists the claims that must be fetched from elsewhere.
	var distributed claimSet
	_ = json.Unmarshal(claims["_claim_names"], &distributed) // most tokens have none
	for name := range distributed {
		if name == claim || strings.HasPrefix(claim, name+".") {
			return true
		}
	}

	// The claim gave no groups. That is a problem if it is present anyway, or its path leads through something that
	// isn't an object.
	raw, isPathValid := findClaim(claims, claim)
	hasTooManyGroups := claim == protocol.SSOClaim && claims["hasgroups"] != nil
	return raw != nil || !isPathValid || hasTooManyGroups
}

// preferredName returns the first of the user's names in claims from which a unibus username can be derived, or "".
func preferredName(claims claimSet) string {
	for _, claim := range []string{"preferred_username", "nickname", "email", "name"} {
		var s string
		if json.Unmarshal(claims[claim], &s) == nil && bus.HandleFrom(s) != "" {
			return s
		}
	}
	return ""
}
