package change

import (
	"slices"
	"testing"

	"unibus.internal/internal/control/access"
)

// A record from before storage format level 10 doesn't say who has seen the token, so both admins of a take-over count.
func TestWhoKnowsTheTokenWithoutSeenBy(t *testing.T) {
	got := whoMayKnowToken(access.ReusableInvite{CreatedBy: "bob", TakenOverFrom: "ann"})
	if !slices.Equal(got, []string{"ann", "bob"}) {
		t.Errorf("%q", got)
	}
}
