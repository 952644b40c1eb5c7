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
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
	"unibus.internal/cli/unibusctl/internal/term"
)

const (
	maxNameLength = 32
	// globalName is the name of the account of an installation without accounts.
	globalName = "app"
	// shownKeyLength is how much of a public key tells the users of one installation apart.
	shownKeyLength = 7
)

// nameWish is what an account or a user should be called.
type nameWish struct {
	chosen     string   // by the options
	candidates []string // the best first
	identity   string   // unique among all wishes
}

func (p *planner) chosenName(keys ...string) string {
	for _, key := range keys {
		if name, ok := p.opts.Names[key]; ok && key != "" {
			p.usedNames[key] = true
			return name
		}
	}
	return ""
}

func (p *planner) checkNamesUsed() error {
	for _, key := range slices.Sorted(maps.Keys(p.opts.Names)) {
		if !p.usedNames[key] {
			return term.Usagef("--rename: none of the accounts or users being migrated is called %s", term.Quote(key))
		}
	}
	return nil
}

func (p *planner) accountWish(old *oldconf.Account) nameWish {
	name := toName(old.Name, "account")
	if old.ID == oldconf.GlobalAccount {
		name = globalName
	}
	return nameWish{chosen: p.chosenName(old.Name, old.ID), candidates: []string{name}, identity: old.ID}
}

// AccountNameFor returns the name that a plan gives an old account, unless it is renamed or has a namesake.
func AccountNameFor(old string) bus.AppAccount { return bus.AppAccount(toName(old, "account")) }

func (p *planner) userWish(a *Account, u oldconf.User) nameWish {
	wish := nameWish{identity: a.old.ID + "/" + cmp.Or(u.NKey, u.Name)}
	switch {
	case u.Name != "":
		wish.chosen = p.chosenName(a.OldName+"/"+u.Name, u.NKey, u.Name)
		wish.candidates = []string{toName(u.Name, "user"), toName(string(a.Name)+"-"+u.Name, "user")}
	case u.NKey != "":
		wish.chosen = p.chosenName(u.NKey)
		wish.candidates = []string{withSuffix(string(a.Name), strings.ToLower(u.NKey[:shownKeyLength]))}
	default: // a token, or no login
		wish.candidates = []string{string(a.Name), withSuffix(string(a.Name), "user")}
	}
	return wish
}

// isFreeHandle reports whether a program may get this handle. It also refuses admin, which is the first user of most clusters.
func isFreeHandle(name string) bool {
	return name != "admin" && bus.CheckReservedHandle(bus.Handle(name), false) == nil
}

// assignNames gives each wish its first candidate that no other wish asks for in the same round. So no name depends on the order
// of the files, and if two users want the same name, neither gets it and can be mistaken for the other.
func assignNames(wishes []nameWish, isFree func(string) bool) ([]string, error) {
	names := make([]string, len(wishes))
	taken := map[string]bool{}
	for i, wish := range wishes {
		if wish.chosen == "" {
			continue
		}
		if _, err := bus.ParseHandle(wish.chosen); err != nil {
			return nil, term.Usagef("--rename: %v", err)
		}
		if taken[wish.chosen] || !isFree(wish.chosen) {
			return nil, term.Usagef("--rename: the name %s is reserved, or two accounts or users would end up sharing it. "+
				"To rename one of several users with the same name, write ACCOUNT/USER", wish.chosen)
		}
		names[i] = wish.chosen
		taken[wish.chosen] = true
	}
	for round := 0; slices.Contains(names, ""); round++ {
		wanted := map[string][]int{}
		for i, wish := range wishes {
			if names[i] == "" {
				name := wish.candidate(round, i)
				wanted[name] = append(wanted[name], i)
			}
		}
		for name, by := range wanted {
			if len(by) == 1 && !taken[name] && isFree(name) {
				names[by[0]] = name
				taken[name] = true
			}
		}
	}
	return names, nil
}

// candidate returns the name to try in a round. After w.candidates come names with a digest. In the end the digest includes the
// wish's position, which makes it unique.
func (w nameWish) candidate(round, position int) string {
	if round < len(w.candidates) {
		return w.candidates[round]
	}
	base := w.candidates[0]
	input := []byte(w.identity)
	if round > len(w.candidates) {
		base = "old-" + base // its beginning may be reserved
		input = fmt.Appendf(input, "/%d/%d", round, position)
	}
	digest := sha256.Sum256(input)
	return withSuffix(base, hex.EncodeToString(digest[:3]))
}

func withSuffix(name, suffix string) string {
	return strings.TrimRight(name[:min(len(name), maxNameLength-len(suffix)-1)], "-") + "-" + suffix
}

var (
	accentPattern    = regexp.MustCompile(`\p{Mn}`)
	separatorPattern = regexp.MustCompile(`[^a-z0-9_]+`)
)

// toName returns a valid name that resembles text. If the name would not begin with a letter, noun is put in front.
func toName(text, noun string) string {
	text = accentPattern.ReplaceAllString(norm.NFD.String(strings.ToLower(text)), "")
	name := strings.Trim(separatorPattern.ReplaceAllString(text, "-"), "-_")
	if name == "" || name[0] < 'a' {
		name = noun + "-" + name
	}
	return strings.TrimRight(name[:min(len(name), maxNameLength)], "-")
}

// describeOldUser names a user as the old configuration does.
func describeOldUser(u oldconf.User) string { return cmp.Or(u.Name, u.NKey, string(u.Login)) }
