package rollout

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// An added account inherits the streams that the disks have under its name.
func TestAddedAccountInheritsStoredStreams(t *testing.T) {
	var stderr strings.Builder
	console := &term.Console{Err: term.NewScreen(&stderr)}
	changes := AccountChanges{Stored: []bus.AppStream{{Account: "shop", Name: "ORDERS"}, {Account: "kept", Name: "BILLS"}}}
	changes.addDiff([]bus.AppAccount{"kept"}, []bus.AppAccount{"kept", "shop", "fresh"})
	changes.warn(console, nil, nil)
	want := `WARNING: account shop inherits from an earlier account with this name, which left these items behind:
- stored streams: shop/ORDERS
`
	if got := stderr.String(); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

// An open personal invite would give access to a later account with the same name.
func TestAccountInheritsPersonalInvites(t *testing.T) {
	now := time.Now()
	invite := func(id string, status bus.InviteStatus, lasts time.Duration) bus.InviteInfo {
		return bus.InviteInfo{ID: id, Status: status, ExpiresAt: now.Add(lasts), Accounts: []bus.AccountAccess{{Account: "shop"}}}
	}
	invites := []bus.InviteInfo{invite("aa", bus.InviteOpen, time.Hour), invite("bb", bus.InviteOpen, 0), invite("cc", bus.InviteWithdrawn, time.Hour)}
	for _, changes := range []AccountChanges{{Added: []bus.AppAccount{"shop", "fresh"}}, {Removed: []bus.AppAccount{"shop", "unused"}}} {
		var stderr strings.Builder
		changes.warn(&term.Console{Err: term.NewScreen(&stderr)}, nil, personalInvitesByAccount(invites, now))
		_, got, _ := strings.Cut(stderr.String(), "\n")
		if want := "- personal invites: aa. To withdraw one: unibusctl invite withdraw aa\n"; got != want {
			t.Errorf("%+v: got\n%s\nwant\n%s", changes, &stderr, want)
		}
	}
}
