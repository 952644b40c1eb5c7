package bus

import "slices"

// This file defines subscribe-only access, which is stored in two ways. The mode [AccountSubscribeOnly] lets a user
// join queue groups, and so take messages away from their workers. A new grant gets [SubscribeOnlyRights] instead.

// AnyQueueGroup is the subscribe pattern that matches every queue subscription, but no plain one.
const AnyQueueGroup = "> >"

// SubscribeOnlyRights returns the permissions of a user who can subscribe to live messages, but can't publish, use
// JetStream, read replies or join a queue group.
func SubscribeOnlyRights() AccountRights {
	r := subscribeOnlyWithQueueGroups()
	r.Subscribe.Deny = append(r.Subscribe.Deny, AnyQueueGroup)
	return r
}

// subscribeOnlyWithQueueGroups returns the mode [AccountSubscribeOnly] as patterns. In a request, this form names the
// queue groups, whereas the mode leaves them to [AccountRights.WithDefaults].
func subscribeOnlyWithQueueGroups() AccountRights {
	publish, subscribe := AccountRights{Mode: AccountSubscribeOnly}.Permissions()
	return AccountRights{Mode: AccountPatterns, Publish: publish, Subscribe: subscribe}
}

// SubscribeOnlyRightsWith returns the request for subscribe-only access with the patterns in extra. Those may only
// allow or deny [AnyQueueGroup]. Without any, [AccountRights.WithDefaults] decides about the queue groups.
func SubscribeOnlyRightsWith(extra AccountRights) (AccountRights, error) {
	subscribe := extra.Subscribe
	hasOnlySubscribePatterns := extra.Publish.IsZero() && !extra.LimitsPublishing() && !extra.LimitsSubscribing()

	switch queueGroups := []string{AnyQueueGroup}; {
	case !hasOnlySubscribePatterns: // rejected below
	case subscribe.IsZero():
		return AccountRights{Mode: AccountSubscribeOnly}, nil
	case subscribe.equal(SubjectPatterns{Allow: queueGroups}):
		return subscribeOnlyWithQueueGroups(), nil
	case subscribe.equal(SubjectPatterns{Deny: queueGroups}):
		return SubscribeOnlyRights(), nil
	}
	return AccountRights{}, E(Invalid, "permission mode subscribe-only can't be combined with other permissions, except for the "+
		"subscribe pattern '%s', which allows or denies queue groups", AnyQueueGroup)
}

// IsSubscribeOnly reports whether r is subscribe-only access, with or without queue groups.
func (r AccountRights) IsSubscribeOnly() bool {
	if r.Mode != AccountPatterns {
		return r.Mode == AccountSubscribeOnly
	}
	if !r.Publish.equal(NoSubjects()) || r.LimitsPublishing() || r.LimitsSubscribing() {
		return false
	}
	return r.Subscribe.equal(SubscribeOnlyRights().Subscribe) || r.Subscribe.equal(subscribeOnlyWithQueueGroups().Subscribe)
}

// IsSubscribeOnlyWithQueueGroups reports whether r is subscribe-only access that lets the user join queue groups.
func (r AccountRights) IsSubscribeOnlyWithQueueGroups() bool {
	return r.IsSubscribeOnly() && !slices.Contains(r.Subscribe.Deny, AnyQueueGroup)
}
