package transition

import (
	"cmp"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/natsperm"
)

// This file applies the permissions that a command specifies to those that a user already has.

const anyInbox = "_INBOX.>"

// isAmendment reports whether request has patterns that modify the current permissions, instead of replacing them.
func isAmendment(request bus.GrantChange) bool {
	return request.Amend && request.Rights != nil && request.Rights.Mode == bus.AccountPatterns
}

// opensInbox reports whether amendment lifts the rule that denies inboxes, under which no reply would arrive. A private
// inbox does, and opens only itself. A preset lifts only the rule that subscribe-only access implies, and not one that an
// admin has listed.
func opensInbox(existing, amendment bus.AccountRights) bool {
	isRuleImplied := existing.Mode == bus.AccountSubscribeOnly || existing.Equal(bus.SubscribeOnlyRights())
	return amendment.Inbox != "" || (amendment.UsesDefaultInbox() && isRuleImplied)
}

// amendRights returns rights, a user's permissions in an application account, modified by those that a command
// specifies in amendment. Any restriction that the amendment doesn't mention stays in place.
func amendRights(rights, amendment bus.AccountRights) bus.AccountRights {
	// Expand a mode such as subscribe-only into explicit patterns. If the amendment needs replies, lift the rule that
	// denies all inboxes.
	isInboxOpened := opensInbox(rights, amendment)
	rights = asPatterns(rights)
	if isInboxOpened {
		rights.Subscribe.Deny = without(rights.Subscribe.Deny, anyInbox)
	}

	// Presets (named sets of permissions) replace the existing ones. A rule that denies everything would override them
	// or a private inbox, so remove it.
	hasPresets := len(amendment.Presets) > 0
	if hasPresets {
		rights.Presets = amendment.Presets
		rights.Publish = withoutDenyAll(rights.Publish)
	}
	if hasPresets || amendment.Inbox != "" {
		rights.Subscribe = withoutDenyAll(rights.Subscribe)
	}
	if amendment.Inbox != "" { // a private inbox replaces the inboxes that the user could read before
		isInbox := func(pattern string) bool { return strings.HasPrefix(pattern, "_INBOX.") }
		rights.Subscribe.Allow = slices.DeleteFunc(slices.Clone(rights.Subscribe.Allow), isInbox)
	}

	if slices.Contains(amendment.Subscribe.Allow, anyInbox) { // and naming the shared inbox replaces a private one
		rights.Inbox = ""
	}

	rights.Inbox = cmp.Or(amendment.Inbox, rights.Inbox)
	rights.Responses = cmp.Or(amendment.Responses, rights.Responses)
	rights.Publish = amendPatterns(rights.Publish, amendment.Publish)
	rights.Subscribe = amendPatterns(rights.Subscribe, amendment.Subscribe)
	return rights
}

// asPatterns returns r with its mode, such as subscribe-only, expanded into explicit patterns.
func asPatterns(r bus.AccountRights) bus.AccountRights {
	if r.Mode == bus.AccountPatterns {
		return r
	}
	publish, subscribe := r.Permissions()
	return bus.AccountRights{Mode: bus.AccountPatterns, Publish: publish, Subscribe: subscribe}
}

// withoutDenyAll removes a rule that denies everything from p, because it would override the subjects of a preset. It
// also removes the allow patterns that this rule was overriding, so that they don't take effect.
func withoutDenyAll(p bus.SubjectPatterns) bus.SubjectPatterns {
	if !slices.Contains(p.Deny, ">") {
		return p
	}
	return bus.SubjectPatterns{Deny: without(p.Deny, ">")}
}

// amendPatterns applies amendment to the existing patterns of one direction. An allow list replaces the existing one,
// and deny rules are added to the existing ones.
func amendPatterns(existing, amendment bus.SubjectPatterns) bus.SubjectPatterns {
	amended := bus.SubjectPatterns{Allow: existing.Allow, Deny: slices.Clone(existing.Deny)}
	if len(amendment.Allow) > 0 {
		amended.Allow = amendment.Allow
		amended.Deny = without(amended.Deny, ">") // a deny of everything would override the new allow list
	}

	for _, pattern := range amendment.Deny {
		if !slices.Contains(amended.Deny, pattern) {
			amended.Deny = append(amended.Deny, pattern)
		}
	}
	return amended
}

func without(patterns []string, unwanted string) []string {
	return slices.DeleteFunc(slices.Clone(patterns), func(pattern string) bool { return pattern == unwanted })
}

// removesUnmentioned reports whether limits would take away permissions that no command has mentioned. limits contains
// only what commands have specified, and wanted is the user's current permissions with the same command applied.
//
// The two can differ because presets, responses and an inbox count as part of an allow list, so limits that specify one
// of them exclude the others. Such limits have to state the complete permissions.
func removesUnmentioned(limits, wanted bus.AccountRights) bool {
	return wanted.IsExtended() && !natsperm.Includes(limits, wanted)
}
