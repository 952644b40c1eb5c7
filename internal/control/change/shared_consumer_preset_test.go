package change_test

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// A service of the previous release can't read a record with the preset consume-shared, and would reject its user.
func TestSharedConsumerPresetWaitsForLevel13(t *testing.T) {
	f := newFleet(t, 1)
	rights := bus.AccountRights{Mode: bus.AccountPatterns, Presets: []bus.Preset{"consume-shared:stats/ORDERS/to-shop"}, Inbox: bus.PrivateInbox}
	accounts := []bus.AccountAccess{{Account: "shop", AccountRights: rights}}
	hostInvite := newHostInvite(1)
	hostInvite.Accounts = accounts
	hostInvite.Reusable.Handles = "reader-*"
	key := record.RandomPublicKey()
	f.must(errorOf(f.storeFor(root).AddUser(f.ctx, key, "reader", bus.Member)))

	for name, write := range map[string]func() error{
		"a grant": func() error {
			return errorOf(f.storeFor(root).GrantAccount(f.ctx, "shop", key, record.GrantExactly(rights)))
		},
		"an invite": func() error {
			return errorOf(f.storeFor(root).CreateInvite(f.ctx, bus.NewInvite{Role: bus.Member, Accounts: accounts}))
		},
		"a reusable invite": func() error { return errorOf(f.storeFor(root).CreateInvite(f.ctx, hostInvite)) },
	} {
		f.cluster.Level = stream.Level12
		if err := write(); bus.CodeOf(err) != bus.Conflict {
			t.Errorf("%s at level 12: %v", name, err)
		}
		f.cluster.Level = stream.Level13
		if err := write(); err != nil {
			t.Errorf("%s at level 13: %v", name, err)
		}
	}
}
