package bus

import "slices"

// Intersect returns rights that allow only what both r and other allow. Two allow patterns that overlap without one covering the
// other are both left out.
func (r AccountRights) Intersect(other AccountRights) AccountRights {
	switch {
	case other.Includes(r):
		return r
	case r.Includes(other):
		return other
	}
	publish, subscribe := r.Permissions()
	otherPublish, otherSubscribe := other.Permissions()
	return AccountRights{Mode: AccountPatterns, Publish: publish.intersect(otherPublish), Subscribe: subscribe.intersect(otherSubscribe)}
}

func (p SubjectPatterns) intersect(other SubjectPatterns) (both SubjectPatterns) {
	addCovered := func(patterns, by []string) {
		for _, pattern := range patterns {
			isCovered := len(by) == 0 || anyPatternCovers(by, pattern)
			if isCovered && !slices.Contains(both.Allow, pattern) {
				both.Allow = append(both.Allow, pattern)
			}
		}
	}
	addCovered(p.Allow, other.Allow)
	addCovered(other.Allow, p.Allow)
	if hasNoneInCommon := len(both.Allow) == 0 && len(p.Allow) > 0; hasNoneInCommon { // an empty list would allow everything
		return SubjectPatterns{Deny: []string{">"}}
	}
	for _, pattern := range slices.Concat(p.Deny, other.Deny) {
		if !slices.Contains(both.Deny, pattern) {
			both.Deny = append(both.Deny, pattern)
		}
	}
	return both
}
