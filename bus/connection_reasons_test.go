package bus

import "testing"

func TestAuditEntryIsAboutAccount(t *testing.T) {
	for _, c := range []struct {
		entry AuditEntry
		want  bool
	}{
		{AuditEntry{Account: "shop"}, true},
		{AuditEntry{Detail: "active, account shop, token 5f2c9a1b7d3e8c40"}, true},
		{AuditEntry{Detail: "for account shop"}, true},
		{AuditEntry{Action: "account.expire", Detail: "account billing shop"}, true},
		{AuditEntry{Detail: "account shop-2, full"}, false},
		{AuditEntry{Detail: "account billing, allow publish shop"}, false},
		{AuditEntry{Account: "billing", Detail: `account billing, stream X, client "account shop"`}, false},
	} {
		if got := c.entry.IsAboutAccount("shop"); got != c.want {
			t.Errorf("%+v is about shop: %t", c.entry, got)
		}
	}
}
