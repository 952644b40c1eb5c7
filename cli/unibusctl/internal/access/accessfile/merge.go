package accessfile

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"unibus.internal/bus"
)

// This file joins several access files into one. No file overrules another, so their order does not matter.

// Merge returns the file that has the entries of all parts, which must be results of ParseNamed and are not
// usable afterwards. It returns an error if two parts define the same thing. Several parts may grant the same
// account, as long as they name different users and groups.
func Merge(parts ...File) (File, error) {
	merged := parts[0]
	var clashes []string
	for _, part := range parts[1:] {
		clashes = append(clashes, findClashes(merged, part)...)
		merged.add(part)
	}
	if len(clashes) == 0 {
		return merged, nil
	}
	return File{}, bus.E(bus.Invalid, "%s%s", NothingChanged, JoinMistakes(clashes))
}

// findClashes returns an error message for each user, room or other entry that both files define, and one if their
// versions differ.
func findClashes(first, second File) (clashes []string) {
	position := func(f File, path ...any) string { return strings.TrimSuffix(f.source.locate(path), ": ") }
	report := func(thing string, path ...any) {
		clashes = append(clashes, fmt.Sprintf("%s: %s is already defined at %s", position(second, path...), thing, position(first, path...)))
	}

	// The versions must match, because the version decides what an omission means.
	if firstVersion, secondVersion := cmp.Or(first.Version, 1), cmp.Or(second.Version, 1); firstVersion != secondVersion {
		clashes = append(clashes, fmt.Sprintf("%s: the file has version %d, and %s has version %d: all files need the same version",
			position(second, "version"), secondVersion, first.source.name, firstVersion))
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
		if other := slices.IndexFunc(first.Invites, func(i Invite) bool { return i.Handles == invite.Handles }); other >= 0 {
			clashes = append(clashes, fmt.Sprintf("%s: an invite for %.40q is already defined at %s",
				position(second, "invites", n), invite.Handles, position(first, "invites", other)))
		}
	}
	return clashes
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

	// Merge the YAML documents too, which are used to locate errors. That shifts other's line numbers by offset, so
	// shift those of its tests to match.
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

// add merges part, the YAML document of another file, into s. Each line number in the result must identify one file, so
// that errors can be located. So part's lines are renumbered to follow those of s: if s ends at line 40, part's line 3
// becomes 43. add returns that offset.
func (s *source) add(part *source) (offset int) {
	// Find the last line number in use. Merging drops a key that is already present, so the last lines of the previous
	// file may be missing from the tree. They are still taken.
	offset = lastLine(s.tree())
	if n := len(s.mergedFiles); n > 0 {
		offset = max(offset, s.mergedFiles[n-1].end)
	}

	// Renumber, and remember which range of lines belongs to part.
	shiftLines(part.tree(), offset)
	s.mergedFiles = append(s.mergedFiles, mergedFile{part.name, offset, lastLine(part.root) /* end */})
	mergeNodes(s.root.Content[0], part.root.Content[0])
	return offset
}

func lastLine(n *yaml.Node) int {
	line := n.Line
	for _, child := range n.Content {
		line = max(line, lastLine(child))
	}
	return line
}

func shiftLines(n *yaml.Node, offset int) {
	n.Line += offset
	for _, child := range n.Content {
		shiftLines(child, offset)
	}
}

// mergeNodes recursively adds the entries of the YAML node src to dst, so that source.locate finds the entries of both
// files.
func mergeNodes(dst, src *yaml.Node) {
	switch {
	case dst.Kind == yaml.ScalarNode && src.Kind != yaml.ScalarNode: // dst is a section without entries
		*dst = *src
	case dst.Kind != src.Kind: // can't be merged, so keep dst
	case dst.Kind == yaml.SequenceNode:
		dst.Content = append(dst.Content, src.Content...)
	case dst.Kind == yaml.MappingNode:
		// Content alternates between keys and values.
		values := map[string]*yaml.Node{}
		for pair := range slices.Chunk(dst.Content, 2) {
			values[pair[0].Value] = pair[1]
		}
		for pair := range slices.Chunk(src.Content, 2) {
			if existing := values[pair[0].Value]; existing != nil {
				mergeNodes(existing, pair[1])
			} else {
				dst.Content = append(dst.Content, pair...)
			}
		}
	}
}
