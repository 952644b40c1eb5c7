package sys

import (
	"slices"
	"strconv"
	"strings"
)

// OldestVersion is the oldest nats-server that unibus accepts. In older ones, clients can bypass the auth callout or
// their permissions through known flaws.
const OldestVersion = "2.15.3"

// VersionAllowed reports whether version, in the form that nats-server reports in INFO and VARZ, is OldestVersion or newer. It
// returns false for any other form. A pre-release is treated like its release, except that a pre-release of OldestVersion is
// rejected because it may lack a fix.
func VersionAllowed(version string) bool { return isAtLeast(version, OldestVersion) }

// hasStrictWildcards reports whether every node runs a nats-server that requires a permission pattern to cover a whole
// wildcard subscription. A node whose version is unknown counts as too old.
func hasStrictWildcards(nodes []string, versions map[string]string) bool {
	return !slices.ContainsFunc(nodes, func(node string) bool { return !isAtLeast(versions[node], "2.15.4") })
}

// isAtLeast reports whether version is release or newer. A pre-release of release doesn't count.
func isAtLeast(version, release string) bool {
	core, _, isPreRelease := strings.Cut(version, "-")
	got, ok := parseVersion(core)
	required, _ := parseVersion(release)
	order := slices.Compare(got, required)
	return ok && (order > 0 || (order == 0 && !isPreRelease))
}

// parseVersion parses MAJOR.MINOR.PATCH. ok is false for any other form.
func parseVersion(version string) (numbers []uint64, ok bool) {
	for part := range strings.SplitSeq(version, ".") {
		n, err := strconv.ParseUint(part, 10, 16)
		if err != nil {
			return nil, false
		}
		numbers = append(numbers, n)
	}
	return numbers, len(numbers) == 3
}
