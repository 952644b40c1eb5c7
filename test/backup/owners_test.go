package backup

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/change"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// After a restore, or a repair from a copy of the users stream, nobody is a personal owner until an admin runs the printed
// commands. A reappointed owner controls the same users and grants as before, and no others.
func TestRestoreWithOwners(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := &removalsWorld{World: team.Start(t, cluster.Options{Lease: cluster.ShortLease, Accounts: []string{"shop", "bank"}}), t: t}
	w.WriteAdminSeed(w.Admin)
	ann, token := setUpOwners(w)

	key, file := filepath.Join(t.TempDir(), "key"), filepath.Join(t.TempDir(), "owners.backup")
	w.run(0, "", "backup key --out "+key)
	w.run(0, "", fmt.Sprintf("--direct backup create --out %s --recipients-file %s.pub", file, key))
	restore := fmt.Sprintf("--direct restore %s --age-identity %s --yes --revive-tokens all", file, key)

	w.loseStores(func() {})
	report := w.run(0, `the members of group "leads" own account shop again`, restore).Stdout
	w.run(0, "ann is restored with full access", restore) // a second run finds nothing changed
	reappoint(w, report)
	wantControlRestored(w, ann, token)

	saved := filepath.Join(t.TempDir(), "users.copy")
	team.EditStream(t, w.Ops(), "KV_UNIBUS_users", team.SealStream)
	w.run(0, "", "--direct cluster repair users --yes --save "+saved)
	w.WaitHealthy(time.Minute)
	w.run(0, "", "--direct account grant shop ann --full --yes")
	w.run(0, "; narrower", "--direct audit list --access --user ann --json") // a restore recognises a demotion by this
	team.NoError(t, w.DeleteStream("KV_UNIBUS_users"))
	report = w.run(0, "tom is restored with full access", "--direct cluster repair users --yes --revive-tokens all --from "+saved).Stdout
	if strings.Contains(report, "ann --owner") {
		t.Errorf("the repair offers to reappoint an owner whose demotion it knows of: %s", report)
	}
	w.WaitHealthy(time.Minute)
	wantOwners(w, "")
}

// setUpOwners gives the account shop a permanent, a temporary and a group owner, a service, an invited user, a delegated
// grant and an admin's grant. It returns the permanent owner and the service's token.
func setUpOwners(w *removalsWorld) (ann *team.Person, token string) {
	t, ctx := w.t, w.t.Context()
	ann = w.RegisterViaAPI(t, "ann", bus.Member)
	for _, name := range []string{"tom", "delegated", "restricted"} {
		w.RegisterViaAPI(t, name, bus.Member)
	}
	w.run(0, "", "account grant shop ann --owner --yes")
	w.run(0, "", "account grant shop tom --owner --expires 8h --yes")
	w.run(0, "", "account grant shop restricted --read-only --yes")

	leads := bus.SSOGroup{
		Group: "leads", Rooms: []bus.InvitedRoom{}, Accounts: []bus.AccountAccess{{Account: "shop", AccountRights: bus.OwnerRights()}},
	}
	provider := httptest.NewServer(http.NotFoundHandler()) // nobody signs in
	t.Cleanup(provider.Close)
	w.Must(change.SetSSO(ctx, w.Store, bus.SSOSettings{
		Issuer: provider.URL, Client: "unibus", Lasts: 86400, SignIn: 86400, Groups: []bus.SSOGroup{leads},
	}))

	owner, subscribeOnly := w.SDK(t, ann), bus.AccountRights{Mode: bus.AccountSubscribeOnly}
	_, err := owner.GrantAccount(ctx, "shop", "delegated", bus.GrantChange{Rights: &subscribeOnly})
	team.NoError(t, err)
	_, err = owner.CreateService(ctx, "shop", "shop-mailer", bus.GrantChange{})
	team.NoError(t, err)
	created, err := owner.CreateLoginToken(ctx, "shop-mailer", bus.NewLoginToken{Account: "shop", Permanent: true})
	team.NoError(t, err)

	invite, err := owner.CreateInvite(ctx, bus.NewInvite{
		Role: bus.Member, Handle: "shop-carol", Accounts: []bus.AccountAccess{{Account: "shop", AccountRights: subscribeOnly}},
	})
	team.NoError(t, err)
	_, err = w.SDK(t, team.NewPerson(t, "shop-carol")).Enroll(ctx, invite.Token, "shop-carol")
	team.NoError(t, err)
	return ann, created.Token
}

// wantOwners waits until exactly the users in want own the account shop. A temporary owner is written as "tom (temporary)".
func wantOwners(w *removalsWorld, want string) {
	w.t.Helper()
	cluster.WaitFor(w.t, time.Minute, fmt.Sprintf("the owners to be %q", want), func() error {
		grants, err := w.SDK(w.t, w.Admin).Grants(w.t.Context(), bus.GrantQuery{Account: "shop"})
		var owners []string
		for _, g := range grants {
			if g.Owner && g.ExpiresAt != nil {
				owners = append(owners, string(g.Handle)+" (temporary)")
			} else if g.Owner {
				owners = append(owners, string(g.Handle))
			}
		}

		slices.Sort(owners)
		if got := strings.Join(owners, ", "); err == nil && got != want {
			return fmt.Errorf("they are %q", got)
		}
		return err
	})
}

// reappoint runs the commands in the report of a restore, which has left the account without owners.
func reappoint(w *removalsWorld, report string) {
	w.t.Helper()
	wantOwners(w, "")
	for _, command := range regexp.MustCompile(`account grant shop .*`).FindAllString(report, -1) {
		w.run(0, "", command+" --yes")
	}
	wantOwners(w, "ann, tom (temporary)")
}

func wantControlRestored(w *removalsWorld, ann *team.Person, token string) {
	t, ctx := w.t, w.t.Context()
	cluster.WaitFor(t, time.Minute, "a login of the restored service", func() error {
		nc, err := w.Dial(1, nats.Token(token))
		if err == nil {
			nc.Close()
		}
		return err
	})

	owner, full := w.SDK(t, ann), bus.GrantChange{Rights: &bus.AccountRights{Mode: bus.AccountFull}}
	_, tokenErr := owner.CreateLoginToken(ctx, "shop-mailer", bus.NewLoginToken{Account: "shop"})
	_, delegatedErr := owner.GrantAccount(ctx, "shop", "delegated", full)
	_, inviteeErr := owner.GrantAccount(ctx, "shop", "shop-carol", full)
	team.NoError(t, errors.Join(tokenErr, delegatedErr, inviteeErr))
	if _, err := owner.GrantAccount(ctx, "shop", "restricted", full); bus.CodeOf(err) != bus.Forbidden {
		t.Errorf("widening an admin's grant after the restore: %v", err)
	}

	for _, homeUser := range []string{"shop-mailer", "shop-carol"} {
		w.run(1, "home", "account grant bank "+homeUser+" --full --yes")
	}
}
