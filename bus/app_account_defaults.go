package bus

import (
	"slices"
	"strings"

	"unibus.internal/bus/wire/lists"
	"unibus.internal/bus/wire/wildcard"
)

// This file keeps a limited grant away from other clients' traffic, unless the request names that access or the holder
// already relies on it. Requests are completed before they are stored, so the meaning of a stored grant never changes.

// SharedInbox is the subscribe pattern for the inboxes that NATS clients use by default. It delivers the replies to all
// clients in the account.
const SharedInbox = anyInbox

// WithDefaults completes requested permissions. Presets get a private inbox unless r allows [SharedInbox], and the mode
// subscribe-only becomes [SubscribeOnlyRights].
//
// held lists what the user, group or invite has in the account already, the most relevant first. The result keeps the
// inbox and the queue groups of held, so that repeating or extending a grant doesn't break an application.
func (r AccountRights) WithDefaults(held ...AccountRights) AccountRights {
	if r.Mode == AccountSubscribeOnly && r.Validate() == nil {
		if i := slices.IndexFunc(held, AccountRights.IsSubscribeOnly); i >= 0 && held[i].IsSubscribeOnlyWithQueueGroups() {
			return r
		}
		return SubscribeOnlyRights()
	}
	if !r.omitsInbox() {
		return r
	}

	for _, earlier := range held {
		if earlier.Inbox != "" || earlier.reliesOnSharedInbox() {
			r.Inbox = earlier.Inbox
			return r
		}
	}
	r.Inbox = PrivateInbox
	return r
}

// WithSharedAccessNamed returns the same permissions in a form that [AccountRights.WithDefaults] leaves unchanged. Use
// it to copy a stored grant exactly.
func (r AccountRights) WithSharedAccessNamed() AccountRights {
	if r.Mode == AccountSubscribeOnly {
		return subscribeOnlyWithQueueGroups()
	}
	if r.omitsInbox() {
		r.Subscribe.Allow = append(slices.Clip(r.Subscribe.Allow), SharedInbox)
	}
	return r
}

// NeedsDefaults reports whether r leaves its inbox or its queue groups to [AccountRights.WithDefaults].
func (r AccountRights) NeedsDefaults() bool { return r.Mode == AccountSubscribeOnly || r.omitsInbox() }

// omitsInbox reports whether r has a preset that receives replies, and says nothing about their inbox.
func (r AccountRights) omitsInbox() bool {
	return r.UsesDefaultInbox() && !wildcard.AnyCovers(r.Subscribe.Allow, SharedInbox) && !wildcard.AnyCovers(r.Subscribe.Deny, SharedInbox)
}

// reliesOnSharedInbox reports whether r is a limited grant whose applications may be receiving replies in the shared
// inbox. A grant that may publish to everything doesn't count: its first preset makes it a new limited grant.
func (r AccountRights) reliesOnSharedInbox() bool {
	if r.Mode != AccountPatterns || wildcard.AnyCovers(r.Subscribe.Deny, SharedInbox) {
		return false
	}

	publish, subscribe := r.Permissions()
	if len(subscribe.Allow) > 0 {
		return wildcard.AnyCovers(subscribe.Allow, SharedInbox)
	}
	return len(publish.Allow) > 0 && !slices.Contains(publish.Allow, ">")
}

// withoutSharedAccessNames is the inverse of WithSharedAccessNamed. It lets two forms of the same permissions compare
// as equal.
func (r AccountRights) withoutSharedAccessNames() AccountRights {
	if r.IsSubscribeOnlyWithQueueGroups() {
		return AccountRights{Mode: AccountSubscribeOnly}
	}
	if slices.Contains(r.Subscribe.Allow, SharedInbox) && r.UsesDefaultInbox() {
		r.Subscribe.Allow = lists.Filter(r.Subscribe.Allow, func(pattern string) bool { return pattern != SharedInbox })
	}
	return r
}

// AccountsWithDefaults returns a copy of requested, the accounts of an invite or a single sign-on group, with the
// defaults of [AccountRights.WithDefaults]. held lists the accounts that a group has already.
func AccountsWithDefaults(requested []AccountAccess, held ...AccountAccess) []AccountAccess {
	completed := slices.Clone(requested)
	for i, account := range completed {
		var heldRights []AccountRights
		for _, earlier := range held {
			if earlier.Account == account.Account {
				heldRights = append(heldRights, earlier.AccountRights)
			}
		}
		completed[i].AccountRights = account.WithDefaults(heldRights...)
	}
	return completed
}

// WithDefaults returns c with the defaults of [AccountRights.WithDefaults]. grants are the user's grants, including
// those that have ended.
func (c GrantChange) WithDefaults(account AppAccount, grants ...GrantInfo) GrantChange {
	if c.Rights == nil || !c.Rights.NeedsDefaults() {
		return c
	}

	var grant GrantInfo
	if i := slices.IndexFunc(grants, func(g GrantInfo) bool { return g.Account == account }); i >= 0 {
		grant = grants[i]
	}

	// A private inbox would lift an admin's rule that denies all inboxes, which an amendment must keep.
	if c.Amend && c.Rights.Mode == AccountPatterns && slices.Contains(grant.Subscribe.Deny, SharedInbox) && !grant.IsSubscribeOnly() {
		return c
	}

	// The application is set up for the lasting permissions, so they count before a temporary exception.
	held := grant.HeldRights()
	slices.Reverse(held)
	rights := c.Rights.WithDefaults(held...)

	// The mode subscribe-only replaces the user's permissions, and so must the patterns that it has become.
	c.Amend = c.Amend && c.Rights.Mode == AccountPatterns

	// An amendment with a private inbox drops the inboxes that the grant allows by a pattern. The admin hasn't asked for
	// that, so repeat the list. It is then rejected, unless those inboxes are the user's own.
	isInbox := func(pattern string) bool { return strings.HasPrefix(pattern, inboxRoot) }
	keepsAllowList := c.Amend && len(rights.Subscribe.Allow) == 0 && !grant.Ended
	if keepsAllowList && rights.Inbox == PrivateInbox && slices.ContainsFunc(grant.Subscribe.Allow, isInbox) {
		rights.Subscribe.Allow = grant.Subscribe.Allow
		rights = rights.For(grant.Handle)
	}

	c.Rights = &rights
	return c
}

// HeldRights returns the permissions whose inbox and queue groups a new request keeps: g's own, and those of the
// user's own grants that follow it. A grant that has expired counts, because the request renews it, but one that was
// revoked doesn't.
func (g GrantInfo) HeldRights() []AccountRights {
	hasOnlyExpired := g.ExpiresAt != nil && !g.Revoked && !g.Limited
	if g.Account == "" || (g.Ended && !hasOnlyExpired) {
		return nil
	}

	held := []AccountRights{g.AccountRights}
	for next := g.Afterwards; next != nil && !next.ByGroup; next = next.Afterwards {
		held = append(held, next.AccountRights)
	}
	return held
}

// InboxPrefix returns the inbox prefix that the user's clients must set, or "" if they need none. During a temporary
// exception, such as full access, it is the prefix that they will need afterwards.
func (g GrantInfo) InboxPrefix() string {
	prefix := g.Inbox
	for next := g.Afterwards; next != nil && prefix == ""; next = next.Afterwards {
		prefix = next.Inbox
	}
	return prefix
}
