package ui

import (
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// connectToAccount connects a user to the account shop on one node.
func (u *uiSuite) connectToAccount(t *testing.T, node int, p *team.Person, name string) (nc *nats.Conn) {
	t.Helper()
	options := append(p.Options(u.CA()), nats.Token(bus.AppAccount("shop").NATSAccount()), nats.Name(name), nats.NoReconnect())
	cluster.WaitFor(t, consoleTimeout, "a login", func() (err error) {
		nc, err = nats.Connect(u.NATSURL(node), options...)
		return err
	})
	t.Cleanup(nc.Close)
	return nc
}

// An admin grants an account and creates a token, which the nats CLI uses until the admin revokes it.
func TestUILoginToken(t *testing.T) {
	tier.Long(t)
	f := newUISuite(t, cluster.Options{Accounts: []string{"chromium", "firefox"}})
	f.inBothBrowsers(t, func(t *testing.T, c console, account string) {
		c.visit("accounts/"+account+"//access", "Nobody may use this account yet.")
		c.click("#grant")
		c.fill("dialog [name=user]", "alice")
		c.wantTexts("dialog option:checked", "choose…", "choose…")
		c.fill("dialog [name=mode]", "full")
		c.fill("dialog [name=hours]", "0")
		c.confirm()
		c.wantTexts("#grants tbody tr > :nth-child(-n+3)", "alice",
			"full Publish: everything. Subscribe: everything. Streams: can read, create, change, purge and delete all streams.", "never")
		c.visit("accounts/"+account+"//tokens", "Login tokens")
		c.click("#new-token")
		c.fill("dialog [name=name]", "laptop")
		c.click("dialog[open] .main")
		c.see("This is shown only now.")
		token := fmt.Sprint(c.Eval(`document.querySelector("dialog code").textContent`))
		c.click("dialog[open] .row .btn")
		c.wantTexts("#tokens tbody td:nth-child(2)", "laptop")
		c.Wait(consoleTimeout, "!document.body.textContent.includes("+quoteJS(token)+")")

		cli := team.NewNATSCLI(f.In(t))
		login := []string{"--server", f.NATSURL(1), "--tlsca", f.CA(), "--token", token}
		cli.Must(append(login, "kv", "add", "prices", "--replicas", "3")...)
		c.visit("accounts/"+account, "Streams and buckets")
		c.wantTexts("#streams tbody tr > :nth-child(-n+2)", "KV_prices", "key-value bucket")

		c.visit("accounts/"+account+"//tokens", "laptop")
		c.click("#tokens .acts [id^=rotate-]")
		c.fillDialog("hours", "0")
		c.click("dialog[open] .main")
		c.see("The old token no longer works.")
		login[len(login)-1] = fmt.Sprint(c.Eval(`document.querySelector("dialog code").textContent`))
		c.click("dialog[open] .row .btn")
		c.wantTexts("#tokens tbody td:nth-child(2)", "laptop", "laptop expired")
		cli.Must(append(login, "kv", "ls")...)

		c.click("#tokens .acts .bad")
		c.confirm()
		c.wantTexts("#tokens tbody td:nth-child(2)", "laptop expired", "laptop revoked")
		if r := cli.Run(append(login, "kv", "ls")...); r.Code == 0 || !strings.Contains(r.Stderr, "Authorization Violation") {
			t.Errorf("with a revoked token: %+v", r)
		}
		c.visit("accounts/"+account+"//access", "Who has access")
		c.click("#grants .acts .bad")
		c.confirm()
		c.see("Nobody may use this account yet.")
	})
}

// The pages of accounts show the figures of the command line. A member can change only their own tokens, and an auditor nothing.
func TestUIAccounts(t *testing.T) {
	tier.Long(t)
	f := newUISuite(t, cluster.Options{Accounts: []string{"shop streams=3", "ci"}})
	f.runAs(t, f.alice, "account", "grant", "shop", "bob")
	f.runAs(t, f.alice, "account", "grant", "shop", "alice", "--subscribe-only", "--expires", "30d")
	f.runAs(t, f.bob, "token", "create", "--account", "shop", "--name", "laptop")
	nc := f.connectToAccount(t, 1, f.bob, markup)
	js, err := jetstream.New(nc)
	noFailure(t, err)
	const oddName = `<b&lt;"x"`
	for name, replicas := range map[string]int{"ORDERS": 3, "KV_prices": 3, oddName: 1} {
		_, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: name, Replicas: replicas})
		noFailure(t, err)
	}
	for range 12 {
		_, err := js.Publish(t.Context(), "ORDERS", make([]byte, 1000))
		noFailure(t, err)
	}
	page, _ := f.page(t, f.alice)
	c := console{page.Tab, t}
	c.visit("cluster", "Needs attention")
	c.wantTexts("#attention .plate", "account limit")
	c.visit("accounts", "1 of 2 accounts needs attention.")
	c.wantTexts("#accounts tbody th", "shop at its limit", "ci")
	f.checkLook(t, page, "accounts", 420)
	c.visit("accounts/ci", "ci has 0 streams and 0 connections.")
	f.checkLook(t, page, "account-empty", 800)

	c.visit("accounts/shop", "shop has reached its limit of streams.")
	c.wantCount("#streams tbody th", 3)
	c.see(oddName)
	cluster.WaitFor(t, consoleTimeout, "the figures of the command line", func() error {
		printed := strings.Join(strings.Fields(f.runAs(t, f.alice, "account", "show", "shop")), " ")
		shown := fmt.Sprint(c.Eval(`(([disk, memory, streams, , connections], orders) => [
			"disk " + disk.replace(" of", ""), "memory " + memory.replace(" of", ""),
			"streams " + streams.replace(" of", ""), "connections " + connections.replace(" of", ""),
			"ORDERS file " + orders[2].match(/n\d/g).length + " " + [4, 3, 6].map(i => orders[i]).join(" "),
		].join("|"))([...document.querySelectorAll("#usage dd")].map(e => e.textContent),
			[...document.querySelector("#streams tr:has([href$=ORDERS])").cells].map(e => e.textContent))`))
		for figure := range strings.SplitSeq(shown, "|") {
			if !strings.Contains(printed, figure) {
				return fmt.Errorf("the page has %q, and the command %q", figure, printed)
			}
		}
		return nil
	})
	f.checkLook(t, page, "account-limit", 1000)
	c.click(`#tabs [href$="//connections"]`)
	c.wantMarkupAsText("#connections td")

	his, _ := f.page(t, f.bob)
	member := console{his.Tab, t}
	member.visit("accounts", "1 of 1 account needs attention.")
	member.visit("accounts/shop//access", "Who has access")
	member.wantTexts("#tabs a", "Overview", "Access", "Tokens", "Connections", "Problems")
	member.wantTexts("#grants tbody th, main button:not(.sort)", "alice", "bob")
	member.visit("accounts/shop//tokens", "Login tokens")
	member.wantTexts("main button:not(.sort)", "Create a token", "Rotate", "Revoke")
	member.visit("accounts/ci", "This account is not available.")
}

// An auditor has the pages of an admin without a button that changes something, and gets no message of a room.
func TestUIAuditor(t *testing.T) {
	tier.Long(t)
	f := newUISuite(t, cluster.Options{Accounts: []string{"shop"}})
	f.runAs(t, f.alice, "account", "grant", "shop", "bob")
	f.runAs(t, f.bob, "token", "create", "--account", "shop", "--name", "laptop")
	f.runAs(t, f.alice, "invite", "create", "--uses", "5", "--handles", "web-*")
	f.connectToAccount(t, 1, f.bob, "checkout")
	f.AddRoom("secrets", f.alice, bus.RoomOptions{Durable: true, Retention: bus.Retention{Jobs: true}})
	room := f.OpenRoom(t, f.alice, "secrets")
	createQueue(t, room, "jobs")
	publishMany(t, room, "jobs", "hunter%d", 1)
	page, _ := f.page(t, f.RegisterViaAPI(t, "audrey", bus.Auditor))
	c := console{page.Tab, t}
	c.wantTexts("#me", "audrey (auditor)")
	for _, view := range [][2]string{
		{"accounts/shop//connections", "checkout"},
		{"accounts/shop//access", "Who has access"},
		{"accounts/shop//tokens", "laptop"},
		{"people/bob", "Login expires"},
		{"fleets", "web-*"},
		{"connections", "checkout"},
		{"directory/secrets", "Only members see its messages"},
		{"cluster", "Certificates"},
		{"queues/secrets/jobs", "This queue is not available."},
	} {
		c.visit(view[0], view[1])
		c.wantCount("main button:not([data-copy], .sort)", 0)
	}
	c.visit("people/audrey", "Login expires")
	c.wantTexts("#person dl > :nth-child(2) dd", "auditor")
	c.visit("happened", "alice granted bob an application account")
	c.visit("rooms/secrets/topics", "You are not in this room.")
	for action, about := range map[string]dict{
		"payloads": {"room": "secrets", "queue": "jobs", "jobs": []int{1}},
		"grant":    {"account": "shop", "user": "audrey", "permissions": dict{"mode": "full"}},
		"token":    {"account": "shop", "user": "bob"},
		"close":    {"user": "bob", "node": "n1", "cid": 1},
	} {
		code := c.Eval(fmt.Sprintf(`import("/call.js").then(c => c.act(%q, %s)).then(() => "done", fault => fault.code)`, action, toJSON(about)))
		if code != string(bus.Forbidden) && code != string(bus.NotFound) {
			t.Errorf("an auditor tries %s: %v", action, code)
		}
	}
}

// Before and after a revoke, the page names the credentials that the user has made or seen, and the tokens that end.
func TestUIOffBoarding(t *testing.T) {
	tier.Long(t)
	f := newUISuite(t, cluster.Options{Accounts: []string{"shop"}})
	f.inBothBrowsers(t, func(t *testing.T, c console, name string) {
		leaver := f.RegisterViaAPI(t, name, bus.Admin)
		machine := name + "-ci"
		f.runAs(t, leaver, "credential", "create", machine, "--account", "shop")
		seen, _ := bus.LoginTokenID(strings.TrimSpace(f.runAs(t, leaver, "token", "create", "--account", "shop", "--user", machine)))
		f.runAs(t, leaver, "account", "grant", "shop", name)
		own, _ := bus.LoginTokenID(strings.TrimSpace(f.runAs(t, leaver, "token", "create", "--account", "shop")))
		seeAll := func() {
			c.see("unibusctl credential create " + machine + " --replace")
			c.see("unibusctl token revoke " + seen)
			c.see("Ends permanently: login token " + own)
			c.see("that the user created in account shop")
		}
		c.visit("people/"+name, "Suspend")
		c.click("#revoke")
		seeAll()
		c.confirm()
		c.see(name + " is revoked, but knows secrets that still work.")
		seeAll()

		c.click("#keep-secrets")
		c.confirm()
		c.see("Secrets that an admin has chosen to keep")
		c.click("#end-secrets")
		c.see("Disable the key of machine " + machine + ", and close 0 connections.")
		c.confirm()
		c.see("unibus knows of no working secret")
	})
}
