package accessplan

import (
	"strings"
	"testing"

	"unibus.internal/bus"
)

// An entry must name a direction that it opens, unless its user has that access already.
func TestPlanRejectsUnnamedAccess(t *testing.T) {
	s, _ := stateWithGrants(t)
	s.Grants[0].AccountRights = bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: []string{"a"}}} // bob's

	for entry, want := range map[string]struct {
		steps      int
		isRejected bool
	}{
		"bob: {publish: {allow: [a]}}":                                            {0, false},
		"bob: {publish: {allow: [a]}, subscribe: {allow: ['>']}}":                 {0, false},
		"bob: {publish: {allow: [b]}}":                                            {1, false},
		"ann: {publish: {allow: [a]}, subscribe: {allow: ['>']}}":                 {1, false},
		"bob: {subscribe: {allow: [a]}}":                                          {0, true},
		"ann: {publish: {allow: [a]}}":                                            {0, true},
		"ann: {publish: {deny: [a]}, subscribe: {allow: [b]}}":                    {0, true},
		"ann: {access: full, expires: 2090-01-01, then: {publish: {allow: [a]}}}": {0, true},
	} {
		steps, err := planSteps("version: 3\naccounts: {shop: {users: {"+entry+"}}}", s, Options{})
		isRejected := err != nil && strings.Contains(err.Error(), "which it doesn't name")
		if isRejected != want.isRejected || (!isRejected && (err != nil || len(steps) != want.steps)) {
			t.Errorf("%s: %q, %v", entry, steps, err)
		}
	}
}
