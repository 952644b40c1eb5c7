package recovery

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// MoveNode returns the inventory entry for the lost node after it is moved to the host that found describes. The node
// takes that host's addresses, but keeps its public address if the SSH host is the same.
func MoveNode(lost, found inventory.Node) inventory.Node {
	moved := lost
	moved.SSH = found.SSH
	moved.Private = found.Private
	if lost.SSHHost() == found.SSHHost() {
		return moved
	}

	moved.Public = found.Public

	// If the old address was a DNS name, keep it in the certificates, so that clients follow when the name is moved.
	if _, err := netip.ParseAddr(lost.Public); err != nil && !slices.Contains(moved.Addresses(), lost.Public) {
		moved.AltNames = strings.TrimPrefix(lost.AltNames+","+lost.Public, ",")
	}
	return moved
}

// addressLinePattern matches an inventory line that only says where nodes are.
var addressLinePattern = regexp.MustCompile(`^(NODE_[0-9]+="[^"]*"|ROUTE_NETWORK=\w+)\s*(#.*)?$`)

// ChangedLines compares two inventories, or two versions of nats.conf, ignoring comments, order and addresses. It
// returns the removed lines prefixed with "- ", followed by the added lines prefixed with "+ ".
func ChangedLines(before, after []byte) []string {
	return append(linesOnlyIn(before, after, "- "), linesOnlyIn(after, before, "+ ")...)
}

// linesOnlyIn returns the settings that are in text but not in other, each prefixed with mark.
func linesOnlyIn(text, other []byte, mark string) (lines []string) {
	others := settingLines(other)
	for _, line := range settingLines(text) {
		if !slices.Contains(others, line) {
			lines = append(lines, mark+line)
		}
	}
	return lines
}

// settingLines returns the trimmed lines of text, except blank lines, comments and node addresses.
func settingLines(text []byte) (lines []string) {
	for line := range strings.Lines(string(userfile.NormalizeText(text))) {
		line = strings.TrimSpace(line)
		if line != "" && !strings.HasPrefix(line, "#") && !addressLinePattern.MatchString(line) {
			lines = append(lines, line)
		}
	}
	return lines
}

// WithoutOtherSite returns the inventory text without its off-site backup settings, so that backups stay on the nodes.
func WithoutOtherSite(text []byte) []byte {
	file := inventory.Edit(inventory.FileName, text)
	_ = file.SetOtherSite(inventory.BackupSettings{}) // this can only fail for a non-empty value
	return file.Bytes()
}
