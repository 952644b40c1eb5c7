package accounts

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

func (w loginWorld) newVictims(suffix string) (victims []*victim) {
	for _, e := range endings(w.t) {
		victims = append(victims, w.newVictim(e, suffix))
	}
	return victims
}

// Without any auth service, unibusctl --direct closes the connections itself.
func TestLoginsEndWithDirect(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startLoginWorld(t, cluster.Options{Lease: 2 * time.Second})
	victims := w.newVictims("-direct")
	publisher := w.login(1, keyInShop(w.granted("publisher")))
	for _, i := range w.Nodes() {
		w.Kill(i, cluster.Authcallout, cluster.Membership)
	}
	for _, v := range victims {
		var done bus.Change
		decode(t, w.admin(append([]string{"--direct", "--json"}, v.command()...)...), &done)
		if !done.Verified || done.Servers != "3/3" || done.Closed != len(v.doomed()) {
			t.Errorf("%s: %+v", v.Name, done)
		}
		w.wantNothingReaches(v, publisher)
	}
}

// While a node is frozen or cut off, no change counts as confirmed. Once a change is confirmed, nothing reaches
// the connections on that node.
func TestLoginsEndDuringFaults(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startLoginWorld(t, cluster.Options{Networks: true, Lease: 2 * time.Second, Long: true})
	publisher := w.granted("publisher")
	for _, fault := range []struct {
		name       string
		begin, end func()
	}{
		{"frozen", func() { w.Pause(3) }, func() { w.Resume(3) }},
		{"cut", func() { w.Cut(3, cluster.CutBoth) }, func() { w.Heal(3, cluster.CutBoth) }},
	} {
		victims := w.newVictims("-" + fault.name)
		for _, v := range victims {
			for _, c := range slices.Concat(v.byKey, v.byToken) {
				c.KeepAlive()
			}
		}
		fault.begin()
		commands := map[*victim][]string{}
		for _, v := range victims {
			commands[v] = append([]string{"--api-url", w.APIURL(1)}, v.command()...)
			if v.name == "rotate" { // a repetition must name the old key
				commands[v][4] = v.Key().NKey()
			}
			cluster.WaitFor(t, 2*time.Minute, v.Name+" beside the faulty node", func() error {
				if r := w.CLI(commands[v]...); r.Code != 3 || !strings.Contains(r.Stderr, "not confirmed on n3") {
					if r.Code == 0 {
						t.Fatalf("%s counts as confirmed without n3: %+v", v.Name, r)
					}
					return fmt.Errorf("%+v", r)
				}
				return nil
			})
			team.WantClosedSoon(t, v.byToken[:2]...)
		}
		fault.end()
		w.WaitHealthy(2 * time.Minute)
		onReturned := w.login(3, keyInShop(publisher))
		for _, v := range victims {
			cluster.WaitFor(t, time.Minute, "the confirmation of "+v.Name, func() error {
				if r := w.CLI(commands[v]...); r.Code != 0 {
					return fmt.Errorf("%+v", r)
				}
				return nil
			})
			noError(t, onReturned.Pub("news", "", "later"))
			team.WantClosedSoon(t, v.doomed()...)
		}
	}
}

// Grants, tokens and their ends outlast a crash of all nodes, and nobody logs in without a quorum.
func TestLoginsSurviveCrash(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startLoginWorld(t, cluster.Options{Lease: 2 * time.Second})
	p := w.granted("program")
	valid, _ := w.token(p, "--account", "shop")
	revoked, id := w.token(p, "--account", "shop")
	w.admin("token", "revoke", id, "--yes")
	for _, i := range w.Nodes() {
		w.Kill(i)
	}
	w.StartNode(1)
	if c, err := w.DialRaw(1, 3*time.Second); err == nil {
		if c.Connect(tokenOf(valid)("")) == nil {
			t.Error("a node without a quorum admits a token")
		}
		c.Close()
	}
	w.StartNode(2)
	w.StartNode(3)
	w.WaitHealthy(2 * time.Minute)
	w.WaitForLogin(w.Admin, w.Nodes()...)
	conns := w.loginEverywhere(tokenOf(valid))
	w.wantRefused("a revoked token", tokenOf(revoked))
	w.admin("account", "revoke", "shop", "program", "--yes")
	team.WantClosed(t, conns...)
}

// However many wrong or revoked tokens of a user arrive, the valid one logs in.
func TestWrongTokensThrottleNobody(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	limit := map[cluster.Service]map[string]string{cluster.Authcallout: {"UNIBUS_USER_CONNECTS": "1:10"}}
	w := startLoginWorld(t, cluster.Options{Env: limit})
	p := w.granted("program")
	valid, _ := w.token(p, "--account", "shop")
	revoked, id := w.token(p, "--account", "shop")
	w.admin("token", "revoke", id, "--yes")
	var flood sync.WaitGroup
	for _, wrong := range []string{valid[:len(valid)-32] + strings.Repeat("a", 32), revoked} {
		for range 40 {
			flood.Go(func() {
				if c, err := w.DialRaw(1, 3*time.Second); err == nil {
					if c.Connect(tokenOf(wrong)("")) == nil {
						t.Error("a wrong token is admitted")
					}
					c.Close()
				}
			})
		}
	}
	const paced = `unibus_auth_requests_total{reason="pace",result="error"}`
	flood.Wait()
	before := w.Metric(cluster.Authcallout, paced)
	if before == 0 {
		t.Error("the revoked token has not reached its rate limit")
	}
	for range 8 {
		w.login(1, tokenOf(valid)).Close()
	}
	if w.Metric(cluster.Authcallout, paced) != before {
		t.Error("wrong tokens have used up the rate of a valid one")
	}
}

// Each host of a reusable invite gets its account, counts as present while it is connected only there, and loses it with the invite.
func TestInviteGrantsAccount(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startLoginWorld(t, cluster.Options{})
	var made struct{ Invite bus.InviteCreated }
	decode(t, w.admin("invite", "create", "--uses", "5", "--handles", "web-*", "--account", "shop", "--default",
		"--full", "--allow-publish", "metrics.>", "--expire-absent", "10s", "--json"), &made)
	present, absent := team.NewPerson(t, "web-present"), team.NewPerson(t, "web-absent")
	for _, host := range []*team.Person{present, absent} {
		w.API(1, host).Want(t, 201, "POST", "/v1/enroll", map[string]any{"token": made.Invite.Token, "handle": host.Name})
	}
	c := w.login(2, keyOf(present, nil))
	if account, err := w.accountOf(2, c), c.Pub("orders.new", "", "x"); account != "APP_shop" || err == nil {
		t.Errorf("a host is in account %s, and publishes beyond its patterns: %v", account, err)
	}
	cluster.WaitFor(t, 3*time.Minute, "the absent host to expire", func() error {
		team.WantOpen(t, c)
		var out struct{ User bus.UserDetail }
		if decode(t, w.admin("user", "show", absent.Name, "--json"), &out); !out.User.Expired {
			return fmt.Errorf("%+v", out.User)
		}
		return nil
	})
	team.WantOpen(t, c)
	w.admin("invite", "withdraw", made.Invite.ID, "--revoke-users", "--yes")
	team.WantClosed(t, c)
}
