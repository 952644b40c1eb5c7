package bus

import "slices"

// This file converts between the two ways to allow every subject in one direction. Stored permissions omit the allow
// list, as NATS does. A request must list the pattern ">", so that nobody opens a direction by forgetting it.

// WithExplicitAllowAll returns the same permissions, with the allow pattern ">" in each direction that has no allow
// list and so allows everything that it doesn't deny. Use it to give somebody a copy of stored permissions.
func (r AccountRights) WithExplicitAllowAll() AccountRights {
	if r.Mode != AccountPatterns || r.IsSubscribeOnly() {
		return r
	}
	if !r.LimitsPublishing() && r.Publish.AllowsByDefault() {
		r.Publish.Allow = []string{">"}
	}
	if !r.LimitsSubscribing() && r.Subscribe.AllowsByDefault() {
		r.Subscribe.Allow = []string{">"}
	}
	return r
}

// WithImplicitAllowAll returns the same permissions in the form in which they are stored. It is the inverse of
// [AccountRights.WithExplicitAllowAll].
func (r AccountRights) WithImplicitAllowAll() AccountRights {
	implicit := r
	if !r.LimitsPublishing() && r.Publish.listsOnlyAllowAll() {
		implicit.Publish.Allow = nil
	}
	if !r.LimitsSubscribing() && r.Subscribe.listsOnlyAllowAll() {
		implicit.Subscribe.Allow = nil
	}
	if implicit.Publish.IsZero() && implicit.Subscribe.IsZero() && !implicit.IsExtended() { // the mode "patterns" needs a rule
		return r.WithExplicitAllowAll()
	}
	return implicit
}

func (p SubjectPatterns) listsOnlyAllowAll() bool {
	return len(p.Allow) == 1 && p.Allow[0] == ">" && !slices.Contains(p.Deny, ">")
}
