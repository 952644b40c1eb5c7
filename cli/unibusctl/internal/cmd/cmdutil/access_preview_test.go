package cmdutil

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// A script is warned, sees every period before and after, and continues.
func TestImpliedAccessWarnsAScript(t *testing.T) {
	hour := func(n int) *time.Time { return new(time.Date(2030, 1, 1, n, 0, 0, 0, time.UTC)) }
	denyOrders := bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Deny: []string{"orders.>"}}}
	preview := bus.AccessPreview{
		Handle: "bob", Account: "shop",
		After: []bus.AccessPeriod{
			{Rights: &denyOrders, ExpiresAt: hour(1)},
			{Rights: &bus.AccountRights{Mode: bus.AccountSubscribeOnly}, From: hour(2), ExpiresAt: hour(3), ByGroup: true},
		},
		Implied: []bus.ImpliedAccess{{Kind: bus.ImpliedPermissions, Text: "be able to publish to a"}},
	}

	var stderr bytes.Buffer
	a := &App{Err: term.NewScreen(&stderr)}
	if err := ConfirmImpliedAccess(a, preview, bus.AccessPreview{Handle: "ann", Account: "shop"}); err != nil {
		t.Fatal(err)
	}

	const want = "WARNING: this gives more access than the flags name: in account shop, bob will be able to publish to a.\n" +
		"Access of bob to account shop\n" +
		"Before: no access\n" +
		"After:  allow publish >, deny publish orders.>, allow subscribe >, until 2030-01-01T01:00:00Z; " +
		"then no access until 2030-01-01T02:00:00Z; then subscribe-only, through a group, until 2030-01-01T03:00:00Z; then no access\n"
	if stderr.String() != want {
		t.Errorf("got\n%s\nwant\n%s", &stderr, want)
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

// A change goes ahead without a preview only if the node is too old for one, or will reject the change anyway.
func TestFailedPreview(t *testing.T) {
	noRoute := bus.E(bus.NotFound, "there is no such route").WithReason(bus.ReasonNoRoute)
	for name, tt := range map[string]struct {
		err                  error
		continues, isWarning bool
	}{
		"older node": {noRoute, true, true},
		"rejection":  {bus.E(bus.Conflict, "bob is revoked"), true, false},
		"outage":     {bus.E(bus.Unavailable, "no quorum"), false, false},
	} {
		var stderr bytes.Buffer
		a := &App{Err: term.NewScreen(&stderr)}
		if err := TolerateFailedPreview(a, "bob", tt.err); (err == nil) != tt.continues || (stderr.Len() > 0) != tt.isWarning {
			t.Errorf("%s: got %v and %q", name, err, &stderr)
		}
	}
}
