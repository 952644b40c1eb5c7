package api

import (
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestOwners checks how ownership begins and ends, and what limits an owner.
func TestOwners(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newOwnersWorld(t, cluster.Options{Long: true, Lease: cluster.ShortLease})
	t.Run("older client", w.testOlderClient)
	t.Run("temporary owner", w.testTemporaryOwner)
	t.Run("single sign-on owner", w.testSSOOwner)
	t.Run("release from home", w.testReleaseFromHome)
	t.Run("home users share a quota", w.testHomeUsersShareQuota)
	t.Run("every change is audited", w.testEveryChangeIsAudited)
	t.Run("one node dead", w.testOneNodeDead) // last, because the node stays dead
}

// ownerReads are requests that only an owner of otter gets a response to.
var ownerReads = []string{"GET /v1/invites?app_account=otter", "GET /v1/audit?app_account=otter", "GET /v1/issuers"}

// wantNoOwner checks that none of the nodes treats p as an owner of otter.
func (w *ownersWorld) wantNoOwner(t *testing.T, p *team.Person, nodes ...int) {
	t.Helper()
	for _, node := range nodes {
		for _, line := range append([]string{"PUT /v1/app-accounts/otter/services/otter-late {}"}, ownerReads...) {
			if r := w.send(t, node, p, line); r.Status != http.StatusForbidden {
				t.Errorf("%s on n%d by a former owner: %s", line, node, r)
			}
		}
	}
}

func (w *ownersWorld) wantInviteDead(t *testing.T, invite bus.InviteCreated) {
	t.Helper()
	if _, err := w.SDK(t, team.NewPerson(t, "late")).Enroll(t.Context(), invite.Token, ""); bus.CodeOf(err) != bus.Unauthenticated {
		t.Errorf("joining with a former owner's invite: %v", err)
	}
}

// A client that doesn't know owners can't read the state for an access file, and can't mistake an owner for a member with full access.
func (w *ownersWorld) testOlderClient(t *testing.T) {
	w.AdminClient.Want(t, http.StatusConflict, "GET", "/v1/invites", nil)
	w.want(t, http.StatusOK, w.Admin, "GET /v1/invites")

	var list struct{ Grants []bus.GrantInfo }
	w.AdminClient.Want(t, http.StatusOK, "GET", "/v1/grants?user=otter-lead", nil).Decode(t, &list)
	if len(list.Grants) != 1 || list.Grants[0].Mode != bus.AccountExtended {
		t.Errorf("an older client sees %+v", list.Grants)
	}
}

// Nothing that a temporary owner gives outlasts their ownership, which ends without a request.
func (w *ownersWorld) testTemporaryOwner(t *testing.T) {
	p := w.Add(t, "deputy")
	end := time.Now().Add(30 * time.Second).Truncate(time.Second)
	must(t)(w.admin.GrantAccount(t.Context(), "otter", p.Name, bus.GrantChange{Rights: &fullAccess}))
	must(t)(w.admin.GrantAccount(t.Context(), "otter", p.Name,
		bus.GrantChange{Rights: new(bus.OwnerRights()), Temporary: true, Expires: true, ExpiresAt: &end}))

	deputy := w.SDK(t, p)
	later := bus.GrantChange{Rights: &fullAccess, Expires: true, ExpiresAt: new(end.Add(time.Hour))}
	for _, name := range []string{"alice", p.Name} {
		if _, err := deputy.GrantAccount(t.Context(), "otter", name, later); bus.CodeOf(err) != bus.Forbidden {
			t.Errorf("giving %s access beyond the ownership: %v", name, err)
		}
	}
	if _, err := deputy.CreateService(t.Context(), "otter", "otter-brief", bus.GrantChange{}); bus.CodeOf(err) != bus.Forbidden {
		t.Errorf("creating a service without an expiry: %v", err)
	}

	untilEnd := bus.GrantChange{Rights: &fullAccess, Expires: true, ExpiresAt: &end}
	must(t)(deputy.GrantAccount(t.Context(), "otter", "alice", untilEnd))
	must(t)(deputy.CreateService(t.Context(), "otter", "otter-brief", untilEnd))
	token, err := deputy.CreateLoginToken(t.Context(), "otter-brief", bus.NewLoginToken{Account: "otter"})
	team.NoError(t, err)

	cluster.WaitFor(t, 2*time.Minute, "the end of the ownership", func() error {
		me, err := deputy.Me(t.Context())
		if err == nil && (len(me.OwnedAccounts) > 0 || len(me.ViewedAccounts) != 1) {
			err = fmt.Errorf("the deputy owns %v and views %v", me.OwnedAccounts, me.ViewedAccounts)
		}
		return err
	})
	w.wantNoOwner(t, p, w.Nodes()...)
	w.want(t, http.StatusForbidden, w.Alice, "GET /v1/app-streams?app_account=otter")
	if _, err := w.Dial(1, nats.Token(token.Token)); err == nil {
		t.Error("the service of a temporary owner still logs in")
	}
}

// A group makes its members owners for as long as they are in it.
func (w *ownersWorld) testSSOOwner(t *testing.T) {
	settings := bus.SSOSettings{
		Issuer: unreachableIssuer, Client: "unibus", Lasts: 86400, SignIn: 86400,
		Groups: []bus.SSOGroup{
			{Group: "leads", Rooms: []bus.InvitedRoom{}, Accounts: []bus.AccountAccess{{Account: "otter", AccountRights: bus.OwnerRights()}}},
			{Group: "staff", Rooms: []bus.InvitedRoom{}, Accounts: []bus.AccountAccess{{Account: "otter", AccountRights: fullAccess}}},
		},
	}
	w.Must(change.SetSSO(t.Context(), w.Store, settings))
	p := team.NewPerson(t, "ida")
	signIn := func(groups ...string) {
		now := time.Now()
		token := access.Token{Issuer: settings.Issuer, Client: settings.Client, Subject: "8f3a", Name: p.Name, At: now, SignedIn: now, Groups: groups}
		w.Must(change.SignIn(t.Context(), w.Store, token, p.Key(), "ida", false /* replace */))
	}

	signIn("leads", "staff")
	w.addService(t, p, "otter", "otter-by-group")
	invite := w.invite(t, p, "otter", "otter-friend")
	if invite.Until == nil || invite.Until.After(time.Now().Add(24*time.Hour)) {
		t.Errorf("the invited user's access outlasts the owner's session: %v", invite.Until)
	}
	w.want(t, http.StatusForbidden, p, "GET /v1/invites?app_account=zebra")
	if _, err := w.SDK(t, w.otter.owner).RevokeAccount(t.Context(), "otter", p.Name); bus.CodeOf(err) != bus.Forbidden {
		t.Errorf("one owner removes another: %v", err)
	}

	signIn("staff")
	w.wantNoOwner(t, p, w.Nodes()...)
	signIn("leads", "staff")
	w.wantInviteDead(t, invite)
}

// An admin releases a home user by their key, which opens the rest of the API to them.
func (w *ownersWorld) testReleaseFromHome(t *testing.T) {
	p := w.join(t, w.invite(t, w.otter.owner, "otter", "otter-promoted"))
	w.want(t, http.StatusForbidden, p, "GET /v1/users/alice")
	if _, err := w.admin.PatchUser(t.Context(), p.Name, bus.UserPatch{NoHome: true}); err == nil {
		t.Error("a username is enough to release a user")
	}
	must(t)(w.admin.PatchUser(t.Context(), p.Key().NKey(), bus.UserPatch{NoHome: true}))
	w.want(t, http.StatusOK, p, "GET /v1/users/alice")
}

func (w *ownersWorld) testHomeUsersShareQuota(t *testing.T) {
	changesOf := func(p *team.Person) int64 {
		var response struct{ Budget bus.Budget }
		w.want(t, http.StatusOK, p, "GET /v1/me/budget").Decode(t, &response)
		return response.Budget.Changes.Used
	}

	second := w.join(t, w.invite(t, w.otter.owner, "otter", "otter-second"))
	for range 5 {
		w.want(t, http.StatusCreated, w.otter.guest, `POST /v1/users/otter-guest/tokens {"app_account":"otter"}`)
	}
	if sameHome, otherHome := changesOf(second), changesOf(w.zebra.guest); sameHome < 3 || otherHome != 0 {
		t.Errorf("a user of the same home has used %d changes, and one of another home %d", sameHome, otherHome)
	}
}

// An owner's quota ends after about 500 changes, each of which has its own entry. They can still remove access then.
func (w *ownersWorld) testEveryChangeIsAudited(t *testing.T) {
	p := w.addOwner(t, "busy", "zebra")
	var changes int
	var last *team.Response
	for ; changes < 1000; changes++ {
		last = w.send(t, 1, p, fmt.Sprintf(`PUT /v1/users/bob/grants/zebra {"rights":{"mode":"full"},"max_connections":%d}`, 1+changes%2))
		if last.Status >= http.StatusBadRequest {
			break
		}
	}
	if last.Status != http.StatusTooManyRequests || changes < 490 || changes > 520 {
		t.Fatalf("after %d changes: %s", changes, last)
	}
	w.want(t, http.StatusOK, p, "POST /v1/users/bob/grants/zebra/preview "+fullGrant)
	w.want(t, http.StatusOK, p, "DELETE /v1/users/bob/grants/zebra")

	log := &auditWorld{world: &world{w.World.World}}
	cluster.WaitFor(t, time.Minute, "an entry for each change", func() error {
		entries := log.queryAll(t, bus.AuditQuery{Access: true, Actor: p.Key().NKey(), Account: "zebra"})
		if len(entries) != changes+1 || entries[changes].Action != audit.AccountRevoke {
			return fmt.Errorf("%d entries for %d changes", len(entries), changes+1)
		}
		return nil
	})
}

// With one node dead, an owner can still run their account, and a demotion still takes effect.
func (w *ownersWorld) testOneNodeDead(t *testing.T) {
	p := w.addOwner(t, "survivor", "otter")
	w.Kill(3)
	owner := w.SDK(t, p)
	cluster.WaitFor(t, time.Minute, "a service", func() error {
		_, err := owner.CreateService(t.Context(), "otter", "otter-degraded", bus.GrantChange{})
		return err
	})
	var token bus.LoginTokenCreated
	var invite bus.InviteCreated
	cluster.WaitFor(t, time.Minute, "a token and an invite", func() (err error) {
		if token, err = owner.CreateLoginToken(t.Context(), "otter-degraded", bus.NewLoginToken{Account: "otter"}); err != nil {
			return err
		}
		accounts := []bus.AccountAccess{{Account: "otter", AccountRights: fullAccess}}
		invite, err = owner.CreateInvite(t.Context(), bus.NewInvite{Role: bus.Member, Handle: "otter-hopeful", Accounts: accounts})
		return err
	})

	nc := w.dialAccount(t, nats.Token(token.Token))
	must(t)(owner.RevokeLoginToken(t.Context(), token.ID))
	if nc.Flush() == nil {
		t.Error("the revoked token's connection is open")
	}

	must(t)(w.admin.GrantAccount(t.Context(), "otter", p.Name, bus.GrantChange{Rights: &fullAccess}))
	w.wantNoOwner(t, p, 1, 2)
	w.wantInviteDead(t, invite)
}

// An owner is demoted while a node holds their authorized requests just before the write. None of them changes anything.
func TestDemotionStopsOwnersRequests(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newOwnersWorld(t, cluster.Options{Points: true})
	w.fill(t)
	owner := w.addOwner(t, "boss", "otter")
	const pause = 5 * time.Second
	(&world{w.World.World}).delayChanges(pause)

	lines := []string{
		"PUT /v1/users/alice/grants/otter " + fullGrant,
		"DELETE /v1/users/dana/grants/otter",
		"PUT /v1/app-accounts/otter/services/otter-backdoor {}",
		`POST /v1/invites {"handle":"otter-friend",` + strings.ReplaceAll(accountInvite, "$account", "otter") + "}",
		"DELETE /v1/invites/" + w.otter.inviteID,
		`POST /v1/users/otter-svc/tokens {"app_account":"otter"}`,
		"POST /v1/tokens/" + w.otter.tokenID + "/rotate {}",
		"DELETE /v1/tokens/" + w.otter.sharedTokenID,
		"PUT /v1/users/otter-svc/workloads/ci " + strings.ReplaceAll(accountRule, "$account", "otter"),
		"DELETE /v1/users/otter-svc/workloads/otter-job",
		"DELETE /v1/users/erin/connections?app_account=otter",
	}

	// To anyone but an owner, the account's invites and logins don't exist.
	namesHiddenObject := regexp.MustCompile(`/v1/(tokens|invites)/|^DELETE .*/workloads/`)

	var requests sync.WaitGroup
	for _, line := range lines {
		want := http.StatusForbidden
		if namesHiddenObject.MatchString(line) {
			want = http.StatusNotFound
		}
		requests.Go(func() {
			if r, err := w.API(1, owner).Send(t.Context(), parseRequest(line)); err != nil || r.Status != want {
				t.Errorf("%s by a demoted owner: %v %v", line, r, err)
			}
		})
	}
	cluster.WaitWithin(t, pause, "the attempts", func() error {
		var page struct{ Records []bus.AuditRecord }
		w.API(2, w.Admin).Want(t, http.StatusOK, "GET", "/v1/audit?kind=attempt&actor=boss", nil).Decode(t, &page)
		if len(page.Records) != len(lines) {
			return fmt.Errorf("%d attempts", len(page.Records))
		}
		return nil
	})
	w.API(2, w.Admin).Want(t, http.StatusOK, "PUT", "/v1/users/boss/grants/otter", jsonObject{"rights": fullAccess})

	before := w.stored(t, "otter")
	requests.Wait()
	if after := w.stored(t, "otter"); after != before {
		t.Errorf("after the demotion\n%s\nbecame\n%s", before, after)
	}
	if w.zebra.connElsewhere.Flush() != nil {
		t.Error("a demoted owner has closed a connection")
	}
	w.wantNoOwner(t, owner, w.Nodes()...)
}
