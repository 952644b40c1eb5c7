package roomcmd

import (
	"fmt"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// describeRole returns the role of a member for a terminal.
func describeRole(m bus.MemberInfo) string {
	if m.Topics != nil {
		return "limited " + string(m.Role)
	}
	return string(m.Role)
}

// explainTopics prints each set of topic permissions once, with the members who have it. The hosts of a fleet share one.
func explainTopics(a *cmdutil.App, members []bus.MemberInfo) {
	const maxNames = 3
	var sets []string
	names := map[string][]string{}
	for _, m := range members {
		if m.Topics == nil || len(m.Topics.Subscribe)+len(m.Topics.Publish) == 0 { // also if the patterns are hidden from the caller
			continue
		}
		set := m.Topics.String()
		if names[set] == nil {
			sets = append(sets, set)
		}
		names[set] = append(names[set], m.DisplayName())
	}
	for _, set := range sets {
		who := strings.Join(names[set][:min(len(names[set]), maxNames)], ", ")
		if more := len(names[set]) - maxNames; more > 0 {
			who += fmt.Sprintf(" and %d more", more)
		}
		a.Infof("%s: %s", who, set)
	}
}
