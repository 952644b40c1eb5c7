package accessfile

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
)

// This file joins several access files into one. No file overrules another, so their order does not matter.

// Merge returns the file that has the entries of all parts, which must be results of ParseNamed and are not
// usable afterwards. It returns an error if two parts define the same thing. Several parts may grant the same
// account, as long as they name different users and groups.
func Merge(parts ...File) (File, error) {
	merged := parts[0]
	var clashes clashList
	inviteIndexes := map[string]int{} // in merged.Invites, by the invite's Handles
	indexed := 0
	for _, part := range parts[1:] {
		for ; indexed < len(merged.Invites); indexed++ {
			inviteIndexes[merged.Invites[indexed].Handles] = indexed
		}
		clashes.find(merged, part, inviteIndexes)
		merged.add(part)
	}
	if clashes.count == 0 {
		return merged, nil
	}
	return File{}, bus.E(bus.Invalid, "%s%s", NothingChanged, joinFirstMistakes(clashes.reported, clashes.count))
}

// clashList counts the conflicts between files, and has messages for the first of them.
type clashList struct {
	reported []string
	count    int
}

// add counts a conflict. It calls describe only if the message will be shown, because finding a line takes time.
func (c *clashList) add(describe func() string) {
	c.count++
	if c.count <= MaxReportedMistakes {
		c.reported = append(c.reported, describe())
	}
}

// find adds each user, room or other entry that both files define, and a difference between their versions.
// inviteIndexes maps the Handles of first's invites to their indexes.
func (c *clashList) find(first, second File, inviteIndexes map[string]int) {
	position := func(f File, path ...any) string { return strings.TrimSuffix(f.source.locate(path), ": ") }
	report := func(thing string, path ...any) {
		c.add(func() string {
			return fmt.Sprintf("%s: %s is already defined at %s", position(second, path...), thing, position(first, path...))
		})
	}

	// The versions must match, because the version decides what an omission means.
	if firstVersion, secondVersion := cmp.Or(first.Version, 1), cmp.Or(second.Version, 1); firstVersion != secondVersion {
		c.add(func() string {
			return fmt.Sprintf("%s: the file has version %d, and %s has version %d: all files need the same version",
				position(second, "version"), secondVersion, first.source.name, firstVersion)
		})
	}

	if first.SSO != nil && second.SSO != nil {
		report("the section sso", "sso")
	}
	for _, h := range commonKeys(first.Users, second.Users) {
		report(fmt.Sprintf("user %.40s", h), "users", h)
	}
	for _, name := range commonKeys(first.Issuers, second.Issuers) {
		report(fmt.Sprintf("issuer %.40s", name), "issuers", name)
	}
	for _, id := range commonKeys(first.Installations, second.Installations) {
		report(fmt.Sprintf("installation %.40s", id), "installations", id)
	}
	for _, id := range commonKeys(first.Rooms, second.Rooms) {
		report(fmt.Sprintf("room %.40s", id), "rooms", id)
	}

	// Both files may have the same account, as long as they grant it to different users and groups.
	for _, name := range commonKeys(first.Accounts, second.Accounts) {
		for _, h := range commonKeys(first.Accounts[name].Users, second.Accounts[name].Users) {
			report(fmt.Sprintf("the grant of %.40s for account %.40s", h, name), "accounts", name, "users", h)
		}
		for _, group := range commonKeys(first.Accounts[name].Groups, second.Accounts[name].Groups) {
			report(fmt.Sprintf("the grant of group %.80q for account %.40s", group, name), "accounts", name, "groups", group)
		}
	}

	for n, invite := range second.Invites {
		if other, isDefined := inviteIndexes[invite.Handles]; isDefined {
			c.add(func() string {
				return fmt.Sprintf("%s: an invite for %.40q is already defined at %s",
					position(second, "invites", n), invite.Handles, position(first, "invites", other))
			})
		}
	}
}

func commonKeys[M ~map[K]V, K cmp.Ordered, V any](a, b M) (keys []K) {
	for k := range b {
		if _, isCommon := a[k]; isCommon {
			keys = append(keys, k)
		}
	}
	slices.Sort(keys)
	return keys
}

// add merges the entries of other, a further access file, into f. It modifies other.
func (f *File) add(other File) {
	f.SSO = cmp.Or(f.SSO, other.SSO)
	f.Users = Union(f.Users, other.Users)
	f.Issuers = Union(f.Issuers, other.Issuers)
	f.Installations = Union(f.Installations, other.Installations)
	f.Rooms = Union(f.Rooms, other.Rooms)

	// Combine the users and groups of the accounts that both files have.
	for name, account := range other.Accounts {
		existing := f.Accounts[name]
		other.Accounts[name] = Account{Users: Union(existing.Users, account.Users), Groups: Union(existing.Groups, account.Groups)}
	}
	f.Accounts = Union(f.Accounts, other.Accounts)
	f.Invites = append(f.Invites, other.Invites...)

	// Keep other's text, which is used to locate errors.
	offset := f.source.add(other.source)
	for _, t := range other.Tests {
		t.Line += offset
		f.Tests = append(f.Tests, t)
	}
}

// Union copies the entries of b into a and returns a. If a is nil, it returns b.
func Union[M ~map[K]V, K comparable, V any](a, b M) M {
	if a == nil {
		return b
	}
	maps.Copy(a, b)
	return a
}

// add appends part to the merged files of s, and returns its lineOffset.
func (s *source) add(part *source) (offset int) {
	last := s
	if len(s.merged) > 0 {
		last = s.merged[len(s.merged)-1]
	}
	part.lineOffset = last.lineOffset + len(last.text) // no file has more lines than bytes
	s.merged = append(s.merged, part)
	return part.lineOffset
}
