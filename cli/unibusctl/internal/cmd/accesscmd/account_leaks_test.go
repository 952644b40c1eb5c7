package accesscmd

import (
	"testing"

	"unibus.internal/bus"
)

func TestRightsWithoutAnInboxAreNoticed(t *testing.T) {
	allow := func(patterns ...string) bus.SubjectPatterns { return bus.SubjectPatterns{Allow: patterns} }
	orders := allow("orders.>")
	for name, c := range map[string]struct {
		rights bus.AccountRights
		want   bool
	}{
		"both directions":  {bus.AccountRights{Publish: orders, Subscribe: orders}, true},
		"with the inboxes": {bus.AccountRights{Publish: orders, Subscribe: allow("orders.>", "_INBOX.>")}, false},
		"every subject":    {bus.AccountRights{Publish: orders, Subscribe: allow(">")}, false},
		"with a preset":    {bus.AccountRights{Publish: orders, Subscribe: orders, Presets: []bus.Preset{"publish:orders.>"}}, false},
		"a private inbox":  {bus.AccountRights{Publish: orders, Subscribe: orders, Inbox: "_INBOX.web"}, false},
		"only publishing":  {bus.AccountRights{Publish: orders}, false},
		"only subscribing": {bus.AccountRights{Subscribe: orders}, false},
	} {
		c.rights.Mode = bus.AccountPatterns
		if got := lacksInbox(c.rights); got != c.want {
			t.Errorf("%s: lacksInbox is %v", name, got)
		}
	}
}
