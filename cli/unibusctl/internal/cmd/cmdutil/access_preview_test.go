package cmdutil

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
)

// A dry run shows every period before and after.
func TestPreviewShowsEveryPeriod(t *testing.T) {
	hour := func(n int) *time.Time { return new(time.Date(2030, 1, 1, n, 0, 0, 0, time.UTC)) }
	denyOrders := bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Deny: []string{"orders.>"}}}
	preview := bus.AccessPreview{
		Handle: "bob", Account: "shop",
		After: []bus.AccessPeriod{
			{Rights: &denyOrders, ExpiresAt: hour(1)},
			{Rights: new(bus.SubscribeOnlyRights()), From: hour(2), ExpiresAt: hour(3), ByGroup: true},
		},
	}

	const want = "Access of bob to account shop\n" +
		"Before: no access\n" +
		"After:  allow publish >, deny publish orders.>, allow subscribe >, until 2030-01-01T01:00:00Z; " +
		"then no access until 2030-01-01T02:00:00Z; then subscribe-only, through a group, until 2030-01-01T03:00:00Z; then no access"
	if got := strings.Join(describePreview(preview), "\n"); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

// A dry run warns of a typing mistake once, even if several periods have it.
func TestPreviewWarnsOfTypingMistakes(t *testing.T) {
	mistyped := bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Deny: []string{"hr.#"}}}
	preview := bus.AccessPreview{After: []bus.AccessPeriod{{Rights: &mistyped}, {Role: bus.Reader}, {Rights: &mistyped}}}

	if got := permissionWarnings(preview); len(got) != 1 || !strings.Contains(got[0], "literal #") {
		t.Errorf("got %q", got)
	}
}
