package transition

import (
	"cmp"
	"slices"
	"strings"

	"unibus.internal/bus"
)

// This file applies the rights that a command names to those that a user has.

const anyInbox = "_INBOX.>"

// isAmendment reports whether asked names patterns that change the present rights, instead of replacing them.
func isAmendment(asked bus.GrantChange) bool {
	return asked.Amend && asked.Rights != nil && asked.Rights.Mode == bus.AccountPatterns
}

// opensInbox reports whether an amendment lifts a deny of the inboxes, with which no reply would arrive. A private inbox does, and
// opens only itself. A preset lifts only the deny that subscribe-only implies, and none that a grant lists.
func opensInbox(have, named bus.AccountRights) bool {
	return named.Inbox != "" || (named.UsesDefaultInbox() && have.Mode == bus.AccountSubscribeOnly)
}

// amendRights returns the present rights have, amended by the rights that a command has named. A limit that the
// command does not name stays.
func amendRights(have, named bus.AccountRights) bus.AccountRights {
	isInboxOpened := opensInbox(have, named)
	have = asPatterns(have)
	if isInboxOpened {
		have.Subscribe.Deny = without(have.Subscribe.Deny, anyInbox)
	}
	namesPresets := len(named.Presets) > 0
	if namesPresets {
		have.Presets = named.Presets
		have.Publish = withoutBan(have.Publish)
	}
	if namesPresets || named.Inbox != "" {
		have.Subscribe = withoutBan(have.Subscribe)
	}
	if named.Inbox != "" { // a private inbox replaces the inboxes that the user could read before
		isInbox := func(pattern string) bool { return strings.HasPrefix(pattern, "_INBOX.") }
		have.Subscribe.Allow = slices.DeleteFunc(slices.Clone(have.Subscribe.Allow), isInbox)
	}
	have.Inbox = cmp.Or(named.Inbox, have.Inbox)
	have.Responses = cmp.Or(named.Responses, have.Responses)
	have.Publish = amendPatterns(have.Publish, named.Publish)
	have.Subscribe = amendPatterns(have.Subscribe, named.Subscribe)
	return have
}

// asPatterns returns r with the patterns that its mode stands for.
func asPatterns(r bus.AccountRights) bus.AccountRights {
	if r.Mode == bus.AccountPatterns {
		return r
	}
	publish, subscribe := r.Permissions()
	return bus.AccountRights{Mode: bus.AccountPatterns, Publish: publish, Subscribe: subscribe}
}

// withoutBan removes a deny of everything from p, because it would override the subjects of a preset. It also removes the
// allowed patterns that this deny has overridden, so that they do not take effect.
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
		out.Deny = without(out.Deny, ">") // a deny of everything would override the new allow list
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

// takesUnnamed reports whether limits would take rights from a user that no command has named. limits has only what
// commands have named, and wanted is the user's present rights with the same command applied. The two can differ because
// presets, responses and an inbox count as part of an allow list, so limits that name one of them exclude the others.
// Such limits have to state the whole rights.
func takesUnnamed(limits, wanted bus.AccountRights) bool {
	return wanted.IsExtended() && !limits.Includes(wanted)
}
