package natsperm

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/bus/wire/wildcard"
)

// Warnings returns a message for each subscribe pattern that delivers more subjects than it matches (see
// [bus.PatternLeak]), and for each preset or queue group that can't work because of a deny rule.
func Warnings(r bus.AccountRights) (warnings []string) {
	for _, leak := range Leaks(ForCredential(r)) { // a pattern such as orders.* that also delivers longer subjects
		warnings = append(warnings, leak.String())
	}

	deniesQueueGroups := slices.Contains(r.Subscribe.Deny, bus.AnyQueueGroup)
	queued := lists.Filter(r.Subscribe.Allow, wildcard.HasQueue)
	if len(queued) > 0 && deniesQueueGroups {
		warnings = append(warnings, fmt.Sprintf("the pattern %q needs to join a queue group, which the grant denies", queued[0]))
	}

	for _, preset := range r.Presets {
		warnIfDenied := func(verb string, needed, denied []string) {
			isDenied := func(subject string) bool { return wildcard.AnyMatches(denied, subject, wildcard.Covers) }
			if i := slices.IndexFunc(needed, isDenied); i >= 0 {
				warnings = append(warnings, fmt.Sprintf("the preset %s needs to %s %s, which the grant denies", preset, verb, needed[i]))
			}
		}

		publish, subscribe := preset.Subjects(r.Inboxes())
		warnIfDenied("publish to", publish, r.Publish.Deny)
		warnIfDenied("subscribe to", subscribe, r.Subscribe.IgnoringQueueGroups().Deny)

		// The rule that denies all queue groups may be left over from read-only or subscribe-only access.
		if strings.HasPrefix(string(preset), "serve:") && deniesQueueGroups {
			warnings = append(warnings, fmt.Sprintf("the preset %s usually needs to join a queue group, which the grant denies", preset))
		}
	}
	return warnings
}
