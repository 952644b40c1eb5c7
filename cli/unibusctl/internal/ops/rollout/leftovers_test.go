package rollout

import (
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// An added account inherits the streams that the disks have under its name.
func TestAddedAccountInheritsStoredStreams(t *testing.T) {
	var stderr strings.Builder
	console := &term.Console{Err: term.NewScreen(&stderr)}
	changes := AccountChanges{Stored: []bus.AppStream{{Account: "shop", Name: "ORDERS"}, {Account: "kept", Name: "BILLS"}}}
	changes.note([]bus.AppAccount{"kept"}, []bus.AppAccount{"kept", "shop", "fresh"})
	changes.warn(console, nil)
	want := `WARNING: account shop inherits from an earlier account with this name, which left these items behind:
- stored streams: shop/ORDERS
`
	if got := stderr.String(); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}
