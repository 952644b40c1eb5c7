package change_test

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

func newReaderInvite() bus.NewInvite {
	return bus.NewInvite{Role: bus.Member, Accounts: []bus.AccountAccess{{Account: "shop", AccountRights: bus.ReadOnlyRights()}}}
}

// Joining with a personal invite grants its accounts, but joining again doesn't undo a revocation.
func TestPersonalInviteGrantsAccounts(t *testing.T) {
	f, key, invite := newFleet(t, 1), record.RandomPublicKey(), newReaderInvite()
	invite.DefaultAccount = "shop"
	made, err := f.storeFor(root).CreateInvite(f.ctx, invite)
	f.must(err)
	join := func() (record.User, record.AccountGrant, bool) {
		f.must(errorOf(f.store.RedeemInvite(f.ctx, made.Token, key, "colleague")))
		u, _, _ := f.cluster.State().User(key)
		grant, isGranted := u.GrantFor("shop", f.cluster.State().Now)
		return u, grant, isGranted
	}
	u, grant, _ := join()
	if grant.String() != "read-only, private inbox _INBOX.colleague" || grant.GrantedBy != made.CreatedBy || u.DefaultAccount != "shop" || u.Machine {
		t.Errorf("the new user is %+v, with the grant %+v", u, grant)
	}
	f.must(errorOf(f.store.RevokeAccount(f.ctx, "shop", key)))
	if _, _, isGranted := join(); isGranted {
		t.Error("joining again has undone the revocation")
	}
}

func TestPersonalInviteRejectsAnotherUsersInbox(t *testing.T) {
	f, invite := newFleet(t, 1), newReaderInvite()
	invite.Accounts[0].Inbox = "_INBOX.billing"
	wantRefusal(t, errorOf(f.store.CreateInvite(f.ctx, invite)), bus.Invalid, "private inbox")
}
