package plan

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/text/unicode/norm"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
	"unibus.internal/internal/wording"
)

const (
	maxNameLength = 32
	// globalAccountName is the new name of the global account, which has the users of an installation without accounts.
	globalAccountName = "app"
	// shownKeyLength is how many characters of a public key are enough to tell the users of one installation apart.
	shownKeyLength = 7
)

// nameRequest lists the possible unibus names for one account or user.
type nameRequest struct {
	chosen     string   // set with --rename; overrides the candidates
	candidates []string // best first
	identity   string   // unique among all requests
}

// chosenName returns the new name that --rename gives to the first of these old names or keys, or "" if there is none.
// It marks that entry as used.
func (p *planner) chosenName(keys ...string) string {
	for _, key := range keys {
		if name, ok := p.opts.Names[key]; ok && key != "" {
			p.usedNames[key] = true
			return name
		}
	}
	return ""
}

// checkNamesUsed returns an error if a --rename entry didn't match any account or user.
func (p *planner) checkNamesUsed() error {
	for _, key := range slices.Sorted(maps.Keys(p.opts.Names)) {
		if !p.usedNames[key] {
			return clierr.Usagef("--rename: none of the accounts or users being migrated is called %s", wording.Quote(key))
		}
	}
	return nil
}

func (p *planner) accountNameRequest(old *oldconf.Account) nameRequest {
	name := toName(old.Name, "account")
	if old.ID == oldconf.GlobalAccount {
		name = globalAccountName
	}
	return nameRequest{chosen: p.chosenName(old.Name, old.ID), candidates: []string{name}, identity: old.ID}
}

// AccountNameFor returns the name that a plan gives an old account, unless it is renamed or the name collides with
// another.
func AccountNameFor(old string) bus.AppAccount { return bus.AppAccount(toName(old, "account")) }

// userNameRequest returns the possible unibus usernames for an old user of account a, based on the user's name, public
// key or account.
func (p *planner) userNameRequest(a *Account, u oldconf.User) nameRequest {
	request := nameRequest{identity: a.old.ID + "/" + cmp.Or(u.NKey, u.Name)}
	switch {
	case u.Name != "":
		// A --rename entry can name the user in any of these ways. Without one, prefer the old name, and then
		// ACCOUNT-NAME.
		request.chosen = p.chosenName(a.OldName+"/"+u.Name, u.NKey, u.Name)
		request.candidates = []string{toName(u.Name, "user"), toName(string(a.Name)+"-"+u.Name, "user")}
	case u.NKey != "":
		request.chosen = p.chosenName(u.NKey)
		request.candidates = []string{withSuffix(string(a.Name), strings.ToLower(u.NKey[:shownKeyLength]))}
	default: // a token, or no login
		request.candidates = []string{string(a.Name), withSuffix(string(a.Name), "user")}
	}
	return request
}

// isFreeHandle reports whether a migrated user may have this username. It rejects reserved names, and "admin", which is
// the first user in most clusters.
func isFreeHandle(name string) bool {
	return name != "admin" && bus.CheckReservedHandle(bus.Handle(name), false) == nil
}

// assignNames returns a unique name for each request, in the same order. isAllowed returns false for reserved names.
func assignNames(requests []nameRequest, isAllowed func(string) bool) ([]string, error) {
	names := make([]string, len(requests))
	taken := map[string]bool{}

	// Names chosen with --rename come first.
	for i, request := range requests {
		if request.chosen == "" {
			continue
		}
		if _, err := bus.ParseHandle(request.chosen); err != nil {
			return nil, clierr.Usagef("--rename: %v", err)
		}
		if taken[request.chosen] || !isAllowed(request.chosen) {
			return nil, clierr.Usagef("--rename: the name %s is reserved, or two accounts or users would end up sharing it. "+
				"To rename one of several users with the same name, write ACCOUNT/USER", request.chosen)
		}
		names[i] = request.chosen
		taken[request.chosen] = true
	}

	// In each round, every unnamed request tries its next candidate. If two requests want the same name, neither gets
	// it. That way no name depends on the order of the files, and one user can't be mistaken for the other.
	for round := 0; slices.Contains(names, ""); round++ {
		requestersByName := map[string][]int{}
		for i, request := range requests {
			if names[i] == "" {
				name := request.candidate(round, i)
				requestersByName[name] = append(requestersByName[name], i)
			}
		}
		for name, requesters := range requestersByName {
			if len(requesters) == 1 && !taken[name] && isAllowed(name) {
				names[requesters[0]] = name
				taken[name] = true
			}
		}
	}
	return names, nil
}

// candidate returns the name to try for an account or user in the given round. Each round that ends in a name conflict
// is followed by another. For the candidates "web" and "shop-web":
//   - Rounds 0 and 1 try "web" and "shop-web".
//   - Round 2 tries "web-" plus six hex digits, a hash of the request's identity.
//   - Later rounds try "old-web-" plus a hash that also covers the round and requestIndex, so that it is new each time.
func (r nameRequest) candidate(round, requestIndex int) string {
	if round < len(r.candidates) {
		return r.candidates[round]
	}

	base := r.candidates[0]
	input := []byte(r.identity)
	if round > len(r.candidates) { // even the name with a hash was rejected
		// A name can be reserved because of how it begins, which no suffix fixes.
		base = "old-" + base
		input = fmt.Appendf(input, "/%d/%d", round, requestIndex)
	}
	digest := sha256.Sum256(input)
	return withSuffix(base, hex.EncodeToString(digest[:3]))
}

// withSuffix returns name-suffix, shortening name if needed to fit maxNameLength.
func withSuffix(name, suffix string) string {
	return strings.TrimRight(name[:min(len(name), maxNameLength-len(suffix)-1)], "-") + "-" + suffix
}

var (
	accentPattern    = regexp.MustCompile(`\p{Mn}`)
	separatorPattern = regexp.MustCompile(`[^a-z0-9_]+`)
)

// toName converts text to a valid account name or username. If the name wouldn't start with a letter, it gets
// fallbackPrefix.
func toName(text, fallbackPrefix string) string {
	// Remove the accents, and turn each run of other invalid characters into a dash.
	text = accentPattern.ReplaceAllString(norm.NFD.String(strings.ToLower(text)), "")
	name := strings.Trim(separatorPattern.ReplaceAllString(text, "-"), "-_")
	if name == "" || name[0] < 'a' { // starts with a digit, which sorts before the letters
		name = fallbackPrefix + "-" + name
	}
	return strings.TrimRight(name[:min(len(name), maxNameLength)], "-")
}

// describeOldUser names a user as the old configuration does.
func describeOldUser(u oldconf.User) string { return cmp.Or(u.Name, u.NKey, string(u.Login)) }
