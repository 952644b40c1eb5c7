package impact

import "unibus.internal/bus"

// implicitLossTerms describes access that is lost in a change from r to next, and that comparing their Terms wouldn't
// reveal. Without an allow list, r may allow every subject that it doesn't deny. next may have no allow list either,
// and yet be restricted to what its presets, responses or private inbox imply.
func implicitLossTerms(r, next bus.AccountRights) (terms []string) {
	if r.Mode != bus.AccountPatterns || next.Mode != bus.AccountPatterns || r.IsSubscribeOnly() || next.IsSubscribeOnly() {
		return nil
	}

	publish, subscribe := r.Permissions()
	if publish.AllowsByDefault() && next.LimitsPublishing() && len(next.Publish.Allow) == 0 {
		terms = append(terms, "publish to any other subject")
	}
	if subscribe.AllowsByDefault() && next.LimitsSubscribing() && len(next.Subscribe.Allow) == 0 {
		terms = append(terms, "subscribe to any other subject")
	}
	return terms
}
