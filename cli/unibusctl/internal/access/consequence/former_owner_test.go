package consequence

import (
	"fmt"
	"strings"
	"testing"

	"unibus.internal/bus"
)

// A former owner may have the key of anyone they invited, and marking such a user as a machine wouldn't help.
func TestFormerOwnersInviteesAreAWarning(t *testing.T) {
	owner := &bus.GrantInfo{AccountRights: bus.OwnerRights()}
	notes := Describe(bus.Consequences{
		Grants: []bus.GrantDiff{{Account: "shop", Before: owner, Narrows: true}},
		Left:   bus.Credentials{UnmarkedUsers: []bus.Handle{"bob", "shop-carol"}, Keys: []bus.UserInfo{{Handle: "shop-bot", Home: "shop"}}},
	})

	text := fmt.Sprint(notes)
	for _, want := range []string{"WARNING: this user invited shop-bot,", "WARNING: this user invited shop-carol,", "is an application: bob."} {
		if !strings.Contains(text, want) {
			t.Errorf("no %q in %s", want, text)
		}
	}
	if strings.Contains(text, "credential create") {
		t.Errorf("a copy of a home user is suggested: %s", text)
	}
}
