package sys

import (
	"slices"
	"strconv"
	"strings"
)

// OldestVersion is the oldest nats-server that unibus accepts. In older ones clients
// can bypass the auth callout or their permissions through known flaws.
const OldestVersion = "2.15.3"

// VersionAllowed reports whether version, in the form that nats-server reports in INFO and VARZ, is OldestVersion or newer. It
// returns false for any other form. A pre-release is treated like its release, except that a pre-release of OldestVersion is
// rejected because it may lack a fix.
func VersionAllowed(version string) bool { return isAtLeast(version, OldestVersion) }

// hasStrictWildcards reports whether the server of each node demands that a pattern covers a whole subscription. A node without a
// version counts as the oldest.
func hasStrictWildcards(nodes []string, versions map[string]string) bool {
	return !slices.ContainsFunc(nodes, func(node string) bool { return !isAtLeast(versions[node], "2.15.4") })
}

func isAtLeast(version, release string) bool {
	core, _, pre := strings.Cut(version, "-")
	got, ok := parseVersion(core)
	oldest, _ := parseVersion(release)
	order := slices.Compare(got, oldest)
	return ok && (order > 0 || (order == 0 && !pre))
}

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
