package recovery

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// MoveNode returns the row of a lost node on the machine found. Behind the same host it keeps its public address. Otherwise a
// DNS name stays in its certificates, so that clients follow when the name is moved.
func MoveNode(lost, found inventory.Node) inventory.Node {
	moved := lost
	moved.SSH = found.SSH
	moved.Private = found.Private
	if lost.SSHHost() == found.SSHHost() {
		return moved
	}
	moved.Public = found.Public
	if _, err := netip.ParseAddr(lost.Public); err != nil && !slices.Contains(moved.Addresses(), lost.Public) {
		moved.AltNames = strings.TrimPrefix(lost.AltNames+","+lost.Public, ",")
	}
	return moved
}

// addressLinePattern matches a line of an inventory that only says where nodes are.
var addressLinePattern = regexp.MustCompile(`^(NODE_[0-9]+="[^"]*"|ROUTE_NETWORK=\w+)\s*(#.*)?$`)

// ChangedLines compares two inventories, or two versions of nats.conf, apart from comments, order and addresses. It returns the
// lines that only before has behind "- ", and then those that only after has behind "+ ".
func ChangedLines(before, after []byte) []string {
	return append(linesOnlyIn(before, after, "- "), linesOnlyIn(after, before, "+ ")...)
}

func linesOnlyIn(text, other []byte, mark string) (lines []string) {
	others := settingLines(other)
	for _, line := range settingLines(text) {
		if !slices.Contains(others, line) {
			lines = append(lines, mark+line)
		}
	}
	return lines
}

func settingLines(text []byte) (lines []string) {
	for line := range strings.Lines(string(bus.NormalizeText(text))) {
		line = strings.TrimSpace(line)
		if line != "" && !strings.HasPrefix(line, "#") && !addressLinePattern.MatchString(line) {
			lines = append(lines, line)
		}
	}
	return lines
}

// WithoutOtherSite returns an inventory whose backups stay on the nodes.
func WithoutOtherSite(text []byte) []byte {
	file := inventory.Edit(inventory.FileName, text)
	_ = file.SetOtherSite(inventory.BackupSettings{}) // only a value can be refused
	return file.Bytes()
}
