package transition

import (
	"cmp"
	"slices"
	"strings"

	"unibus.internal/bus"
)

// This file applies the rights that a command names to those that a user has.

// amendRights returns have with what named has, so that a limit that nobody names stays.
func amendRights(have, named bus.AccountRights) bus.AccountRights {
	if have.Mode != bus.AccountPatterns {
		publish, subscribe := have.Permissions()
		have = bus.AccountRights{Mode: bus.AccountPatterns, Publish: publish, Subscribe: subscribe}
	}
	namesPresets := len(named.Presets) > 0
	if namesPresets {
		have.Presets = named.Presets
		have.Publish = withoutBan(have.Publish)
	}
	if namesPresets || named.Inbox != "" {
		have.Subscribe = withoutBan(have.Subscribe)
	}
	if named.Inbox != "" { // it takes the place of the inboxes that the user had
		isInbox := func(pattern string) bool { return strings.HasPrefix(pattern, "_INBOX.") }
		have.Subscribe.Allow = slices.DeleteFunc(slices.Clone(have.Subscribe.Allow), isInbox)
	}
	if named.Inbox != "" || named.UsesDefaultInbox() { // subscribe-only has this deny, with which no reply would arrive
		have.Subscribe.Deny = without(have.Subscribe.Deny, "_INBOX.>")
	}
	have.Inbox = cmp.Or(named.Inbox, have.Inbox)
	have.Responses = cmp.Or(named.Responses, have.Responses)
	have.Publish = amendPatterns(have.Publish, named.Publish)
	have.Subscribe = amendPatterns(have.Subscribe, named.Subscribe)
	return have
}

// withoutBan returns p without a deny of everything, which would void a preset, and without the patterns that it has voided.
func withoutBan(p bus.SubjectPatterns) bus.SubjectPatterns {
	if !slices.Contains(p.Deny, ">") {
		return p
	}
	return bus.SubjectPatterns{Deny: without(p.Deny, ">")}
}

func amendPatterns(have, named bus.SubjectPatterns) bus.SubjectPatterns {
	out := bus.SubjectPatterns{Allow: have.Allow, Deny: slices.Clone(have.Deny)}
	if len(named.Allow) > 0 {
		out.Allow = named.Allow
		out.Deny = without(out.Deny, ">") // it would void the list
	}
	for _, pattern := range named.Deny {
		if !slices.Contains(out.Deny, pattern) {
			out.Deny = append(out.Deny, pattern)
		}
	}
	return out
}

func without(patterns []string, unwanted string) []string {
	return slices.DeleteFunc(slices.Clone(patterns), func(pattern string) bool { return pattern == unwanted })
}

// takesUnnamed reports whether limits, which have only what commands have named, would take more from a user than wanted does, which
// is their rights with the same command applied. Presets, responses and an inbox share their direction with its allow list, so a limit
// that names one of them excludes the others. Such limits have to state the whole rights.
func takesUnnamed(limits, wanted bus.AccountRights) bool {
	return wanted.IsExtended() && !limits.Includes(wanted)
}
