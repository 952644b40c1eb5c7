package upgrades

import (
	"strings"

	"unibus.internal/bus"
	"unibus.internal/test/team"
)

// tryOwners checks that upgraded nodes store nothing about account owners at level 12. The returned function checks that they do
// once the upgrade is finished, and that the unibusctl in the directory old can then revoke access, but not prune.
func tryOwners(w team.GrantWorld, old string) (checkFinished func()) {
	w.T.Helper()
	ctx, admin := w.T.Context(), w.SDK(w.T, w.Admin)
	w.RegisterViaAPI(w.T, "lead", bus.Member)
	w.RegisterViaAPI(w.T, "colleague", bus.Member)
	w.RegisterViaAPI(w.T, "billing", bus.Member)
	w.Want(0, "account grant shop billing")
	_, err := admin.PatchUser(ctx, "billing", bus.UserPatch{Machine: new(true), DisableKey: true})
	team.NoError(w.T, err)

	changes := map[string]func() (any, error){
		"an owner": func() (any, error) {
			return admin.GrantAccount(ctx, "shop", "lead", bus.GrantChange{Rights: new(bus.OwnerRights())})
		},
		"a delegated grant": func() (any, error) {
			return admin.GrantAccount(ctx, "shop", "colleague", bus.GrantChange{Delegate: true})
		},
		"a home":    func() (any, error) { return admin.PatchUser(ctx, "billing", bus.UserPatch{Home: "shop"}) },
		"a service": func() (any, error) { return admin.CreateService(ctx, "shop", "shop-mailer", bus.GrantChange{}) },
		"an invite with a home": func() (any, error) {
			accounts := []bus.AccountAccess{{Account: "shop", Mode: bus.AccountFull}}
			return admin.CreateInvite(ctx, bus.NewInvite{Role: bus.Member, Handle: "shop-carol", Accounts: accounts, Home: "shop"})
		},
		"an invite for an owner": func() (any, error) {
			accounts := []bus.AccountAccess{{Account: "shop", AccountRights: bus.OwnerRights()}}
			return admin.CreateInvite(ctx, bus.NewInvite{Role: bus.Member, Handle: "next-lead", Accounts: accounts})
		},
	}
	for what, change := range changes {
		_, err := change()
		if reason, _ := bus.ReasonOf(err); reason != bus.ReasonOwnersNeedUpgrade {
			w.T.Errorf("storing %s at level 12: %v", what, err)
		}
	}

	return func() {
		w.T.Helper()
		for what, change := range changes {
			if _, err := change(); err != nil {
				w.T.Errorf("storing %s after the upgrade: %v", what, err)
			}
		}

		defer func(bin string) { w.Bin = bin }(w.Bin)
		w.Bin = old
		for _, line := range []string{"access export", "apply " + w.WriteFile("users: {admin: {role: admin}}\n") + " --prune --yes"} {
			if r := w.CLI(strings.Fields(line)...); r.Code == 0 || !strings.Contains(r.Stderr, "too old") {
				w.T.Errorf("the old unibusctl %s: %+v", line, r)
			}
		}
		w.Want(0, "account revoke shop lead --yes")
		w.Want(0, "user revoke shop-mailer --yes")
	}
}
