package rollout

import (
	"context"
	"errors"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/cli/unibusctl/nodes"
	"unibus.internal/cli/unibusctl/term"
)

// An added account inherits the streams that the disks have under its name. If the state cannot be read, that is said too.
func TestAddedAccountInheritsStoredStreams(t *testing.T) {
	var stderr strings.Builder
	console := &term.Console{Err: term.NewScreen(&stderr)}
	changes := AccountChanges{Stored: []bus.AppStream{{Account: "shop", Name: "ORDERS"}, {Account: "kept", Name: "BILLS"}}}
	changes.note([]bus.AppAccount{"kept"}, []bus.AppAccount{"kept", "shop", "fresh"})
	unreadable := func(context.Context, nodes.Reach) (*admin.Live, error) { return nil, errors.New("no quorum") }
	WarnOfLeftovers(t.Context(), console, unreadable, nodes.Reach{}, changes)
	want := `WARNING: cannot read which grants, invites and groups name account shop: no quorum
WARNING: account shop inherits from an earlier account with this name:
- stored streams: shop/ORDERS
`
	if got := stderr.String(); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}
