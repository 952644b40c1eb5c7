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

// explainTopics prints each distinct set of topic permissions once, with the members who have it. The hosts of a fleet
// usually share one set.
func explainTopics(a *cmdutil.App, members []bus.MemberInfo) {
	const maxNames = 3
	var sets []string
	namesBySet := map[string][]string{}
	for _, m := range members {
		if m.Topics == nil || len(m.Topics.Subscribe)+len(m.Topics.Publish) == 0 { // the patterns are also empty if the caller may not see them
			continue
		}
		set := m.Topics.String()
		if namesBySet[set] == nil {
			sets = append(sets, set)
		}
		namesBySet[set] = append(namesBySet[set], m.DisplayName())
	}

	for _, set := range sets {
		who := strings.Join(namesBySet[set][:min(len(namesBySet[set]), maxNames)], ", ")
		if more := len(namesBySet[set]) - maxNames; more > 0 {
			who += fmt.Sprintf(" and %d more", more)
		}
		a.Infof("%s: %s", who, set)
	}
}
