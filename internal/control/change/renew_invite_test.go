package change_test

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

func (f *fleet) renew(r bus.InviteRenewal) {
	f.t.Helper()
	var err error
	f.invite, err = f.storeFor(root).RenewInvite(f.ctx, f.invite.ID, r)
	f.must(err)
}

func (f *fleet) wantTokenRefused(token string, k bus.UserKey, handle bus.Handle) {
	f.t.Helper()
	if p, err := f.store.PlanEnrollment(f.ctx, token, k, handle, absence(true)); p != nil {
		f.t.Errorf("the old token enrols %s: %v", handle, err)
	}
}

// However an invite has ended, its new token rebuilds its hosts, and its old one does nothing.
func TestRenewedInviteRebuildsItsHosts(t *testing.T) {
	for name, end := range map[string]func(*fleet){
		"valid":   func(*fleet) {},
		"expired": func(f *fleet) { f.cluster.SetTime(startTime.Add(48 * time.Hour)) },
		"withdrawn": func(f *fleet) {
			_, _, err := f.store.WithdrawInvite(f.ctx, f.invite.ID)
			f.must(err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFleet(t, 1)
			old, oldToken := f.addHost("web-1"), f.invite.Token
			end(f)
			f.renew(bus.InviteRenewal{})
			f.wantTokenRefused(oldToken, strangerKey, "web-1")
			f.must(errorOf(f.join(old, "web-1")))
			if rebuilt := f.addHost("web-1"); f.isActive(old) || !f.isActive(rebuilt) {
				t.Error("the host is not rebuilt")
			}
			wantRefusal(t, errorOf(f.join(strangerKey, "web-2")), bus.Conflict, "used up")
			f.renew(bus.InviteRenewal{MaxUses: 2})
			f.addHost("web-2")
		})
	}
}

// A join that has begun with the old token cannot be finished with it after the renewal.
func TestRenewalStopsJoinsWithTheOldToken(t *testing.T) {
	f, thief := newFleet(t, 5), record.RandomPublicKey()
	host, oldToken := f.addHost("web-1"), f.invite.Token
	planned := f.planJoin(record.RandomPublicKey(), "web-2")
	f.cluster.FailIn = 2
	wantRefusal(t, errorOf(f.join(thief, "web-1")), bus.Unavailable, "")
	f.renew(bus.InviteRenewal{})
	wantRefusal(t, errorOf(f.store.Enroll(f.ctx, planned)), bus.Unauthenticated, "")
	f.wantTokenRefused(oldToken, thief, "web-1")
	if !f.isActive(host) {
		t.Error("web-1 has lost its handle")
	}
}

func TestRenewalIsRefused(t *testing.T) {
	f := newFleet(t, 3)
	try := func(id string, r bus.InviteRenewal) error { return errorOf(f.store.RenewInvite(f.ctx, id, r)) }
	wantRefusal(t, try("0123456789abcdef", bus.InviteRenewal{}), bus.NotFound, "no reusable invite")
	wantRefusal(t, try(f.invite.ID, bus.InviteRenewal{TTL: 366 * 24 * time.Hour}), bus.Invalid, "1m to 365d")
	wantRefusal(t, try(f.invite.ID, bus.InviteRenewal{MaxUses: -1}), bus.Invalid, "uses")
	f.addHost("web-1")
	f.cluster.FailIn = 2
	_, _, err := f.store.RevokeInviteUsers(f.ctx, f.invite.ID)
	wantRefusal(t, err, bus.Unavailable, "")
	wantRefusal(t, try(f.invite.ID, bus.InviteRenewal{}), bus.Conflict, "being revoked")
	_, _, err = f.store.RevokeInviteUsers(f.ctx, f.invite.ID)
	f.must(err)
	f.renew(bus.InviteRenewal{})
	wantRefusal(t, errorOf(f.join(strangerKey, "web-1")), bus.Conflict, "revoked")
	f.must(errorOf(f.store.ArchiveRoom(f.ctx, "ops", false)))
	wantRefusal(t, try(f.invite.ID, bus.InviteRenewal{}), bus.Conflict, "archived")
}
