package accounts

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// viewerWorld has a user with read-only access to shop, and one with full access to billing.
type viewerWorld struct {
	loginWorld
	dev, rival *team.Person
}

// A team finds out why its own applications fail, and learns nothing about other teams.
func TestViewersDiagnoseTheirAccount(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startLoginWorld(t, cluster.Options{Long: true})
	dev, rival := w.granted("dev", "--read-only"), w.AddUser("rival")
	w.admin("account", "grant", "billing", "rival")
	w.waitForJSON(dev, "/v1/connection-events", `"missing":[]`)

	for _, s := range []struct {
		name string
		test func(viewerWorld)
	}{
		{"a rejected service", viewerWorld.testRejectedService},
		{"a shared service", viewerWorld.testSharedService},
		{"an outsider", viewerWorld.testOutsider},
		{"own events", viewerWorld.testOwnEvents},
		{"violations", viewerWorld.testViolations},
		{"odd client names", viewerWorld.testOddClientNames},
		{"consumers and a deleted stream", viewerWorld.testStreams},
		{"an owner", viewerWorld.testOwner},
		{"a revoked viewer", viewerWorld.testRevokedViewer},
		{"a dead node", viewerWorld.testDeadNode},
	} {
		t.Run(s.name, func(t *testing.T) { s.test(viewerWorld{w.in(t), dev, rival}) })
	}
}

// waitForJSON waits until every node's response to p contains the words, and returns the last one.
func (w loginWorld) waitForJSON(p *team.Person, path string, words ...string) (body string) {
	w.t.Helper()
	for _, node := range w.Nodes() {
		cluster.WaitFor(w.t, patience, fmt.Sprintf("%s on n%d to give %s %q", path, node, p.Name, words), func() error {
			body = string(w.API(node, p).DoWithRetry(w.t, "GET", path, nil).Body)
			return checkContains(body, words)
		})
	}
	return body
}

// waitForText waits until a command of p prints the words, and returns its stdout and stderr.
func (w viewerWorld) waitForText(p *team.Person, line string, words ...string) (output string) {
	w.t.Helper()
	cluster.WaitFor(w.t, patience, fmt.Sprintf("%q to tell %s %q", line, p.Name, words), func() error {
		r := w.as(p, strings.Fields(line)...)
		output = strings.Join(strings.Fields(r.Stdout+r.Stderr), " ")
		return checkContains(output, words)
	})
	return output
}

func checkContains(text string, words []string) error {
	if slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(text, word) }) {
		return errors.New(text)
	}
	return nil
}

// wantHidden fails the test if any diagnostic response to p contains one of the words. users are the names to diagnose.
func (w viewerWorld) wantHidden(p *team.Person, users []string, words ...string) {
	w.t.Helper()
	paths := []string{"/v1/attention", "/v1/connections", "/v1/connection-events?all=true"}
	for _, user := range users {
		paths = append(paths, "/v1/users/"+user+"/diagnosis", "/v1/connections?user="+user, "/v1/connection-events?all=true&user="+user)
	}
	for _, path := range paths {
		body := string(w.API(1, p).Want(w.t, http.StatusOK, "GET", path, nil).Body)
		for _, word := range words {
			if strings.Contains(body, word) {
				w.t.Errorf("%s reveals %q to %s: %s", path, word, p.Name, body)
			}
		}
	}
}

// serviceToken creates a token for a service, and the service with full access if it is new.
func (w viewerWorld) serviceToken(name, account string) (secret, id string) {
	w.t.Helper()
	return w.token(w.Admin, name, "--account", account)
}

func (w viewerWorld) testRejectedService() {
	secret, id := w.serviceToken("invoicer", "shop")
	w.loginEverywhere(tokenOf(secret))
	w.waitForText(w.dev, "conn list --account shop", "invoicer in shop", id)
	w.waitForText(w.dev, "conn list", "invoicer in shop", "covers only you")
	w.wantHidden(w.rival, nil, "invoicer", id)

	w.admin("token", "revoke", id, "--yes")
	w.wantRefused("a revoked token", tokenOf(secret))
	w.waitForText(w.dev, "status", "WARNING", "invoicer was refused in account shop", "unibusctl user show invoicer --account shop")
	for _, line := range []string{"user show invoicer --account shop", "user show invoicer", "conn problems --account shop", "conn problems"} {
		output := w.waitForText(w.dev, line, "the login token has ended (revoked)", "Ask an admin")
		if strings.Contains(output, "token create") {
			w.t.Errorf("%s suggests a command that dev may not run: %s", line, output)
		}
	}
	w.wantOutput([]string{"conn", "problems", "--account", "shop"}, "unibusctl token create")

	w.wantHidden(w.rival, nil, "invoicer", id)
	for _, line := range []string{"conn list --account shop", "conn problems --account shop", "conn list --account missing"} {
		w.wantRefusal(w.rival, "with full or read-only access", strings.Fields(line)...)
	}
	for _, path := range []string{"/v1/users/%s/diagnosis", "/v1/connection-events?user=%s", "/v1/connections?user=%s"} {
		for _, user := range []string{"invoicer", "nobody"} {
			w.API(1, w.rival).Want(w.t, http.StatusNotFound, "GET", fmt.Sprintf(path, user), nil)
		}
	}
	w.API(1, w.rival).Want(w.t, http.StatusForbidden, "GET", "/v1/users/invoicer/diagnosis?app_account=shop", nil)

	// A teammate can be diagnosed although members can't look up an inactive user.
	w.admin("user", "suspend", "invoicer", "--yes")
	w.waitForText(w.dev, "user show invoicer", "suspended")
}

func (w viewerWorld) testSharedService() {
	inShop, shopID := w.serviceToken("shared", "shop")
	w.admin("account", "grant", "billing", "shared")
	inBilling, billingID := w.serviceToken("shared", "billing")
	w.login(1, tokenOf(inShop))
	w.login(2, only(map[string]any{"auth_token": inBilling, "name": "payroll"}))
	ended, endedID := w.serviceToken("shared", "billing")
	w.admin("token", "revoke", endedID, "--yes")
	w.wantRefused("a revoked token", tokenOf(ended))

	w.waitForJSON(w.rival, "/v1/users/shared/diagnosis", "payroll", billingID, "token_ended", `"connection_count":1`)
	w.waitForJSON(w.dev, "/v1/users/shared/diagnosis", shopID, `"connection_count":1`, `"refusals":[]`)
	w.wantHidden(w.dev, []string{"shared"}, "billing", "payroll", billingID, endedID)
	w.wantHidden(w.rival, []string{"shared"}, "shop", shopID)
}

func (w viewerWorld) testOutsider() {
	w.wantRefused("a user without a grant", keyInShop(w.rival))
	w.waitForJSON(w.dev, "/v1/connection-events?app_account=shop", `"handle":"rival"`, "no_grant")
	if body := w.waitForJSON(w.dev, "/v1/attention"); strings.Contains(body, "rival") {
		w.t.Errorf("an outsider's attempt needs the team's attention: %s", body)
	}

	// A claim that isn't proved stays with the admins.
	bystander := w.AddUser("bystander")
	w.wantRefused("a wrong signature", func(string) map[string]any { return keyInShop(bystander)("another nonce") })
	w.waitForJSON(w.Admin, "/v1/connection-events", "bystander")
	w.wantHidden(w.dev, nil, "bystander")
}

func (w viewerWorld) testOwnEvents() {
	guest := w.granted("guest", "--allow-publish", "orders.>", "--allow-subscribe", "orders.>")
	secret, id := w.token(guest, "--account", "shop")
	w.admin("token", "revoke", id, "--yes")
	w.wantRefused("a revoked token", tokenOf(secret))

	for _, line := range []string{"conn problems", "conn problems guest", "conn problems guest --account shop"} {
		w.waitForText(guest, line, "the login token has ended", "unibusctl token create")
	}
	w.wantRefusal(guest, "with full or read-only access", "conn", "problems", "--account", "shop")
	w.wantHidden(guest, []string{"guest"}, "invoicer", "shared")
}

func (w viewerWorld) testViolations() {
	secret, id := w.machine("limited", "--allow-publish", "orders.>", "--allow-subscribe", "orders.>")
	for _, c := range w.loginEverywhere(tokenOf(secret)) {
		for _, err := range []error{c.Pub("$KV.carts.secret-key", "", "x"), c.Sub("audit.>", "workers", "1"), c.Pub("x\x1b[2J", "", "x")} {
			if !errors.Is(err, wire.ErrDenied) {
				w.t.Errorf("a forbidden operation gives %v", err)
			}
		}
		c.Close() // as a command-line client does
	}

	w.waitForJSON(w.dev, "/v1/users/limited/diagnosis", "$KV.carts.secret-key", `"count":3`)
	for _, line := range []string{"conn problems --account shop", "user show limited"} {
		output := w.waitForText(w.dev, line, "may not publish", "$KV.carts.secret-key", "may not subscribe", "audit.>", "3 times", id)
		if strings.Contains(output, "\x1b") {
			w.t.Errorf("%s prints %q", line, output)
		}
	}

	w.waitForJSON(w.Admin, "/v1/connection-events?user=limited", "publish_violation")
	w.wantHidden(w.Admin, []string{"limited"}, "secret-key")
	w.wantHidden(w.rival, nil, "limited", "secret-key")
}

// The server uses a client's name as a format string, so the name can look like another user's line.
func (w viewerWorld) testOddClientNames() {
	secret, _ := w.machine("joker", "--allow-publish", "orders.>", "--allow-subscribe", "orders.>")
	rivalLine := ` - "APP_billing/user:` + w.rival.Key().NKey() + `" - Publish Violation - Subject "planted"`
	for _, name := range []string{rivalLine, strings.ReplaceAll(rivalLine, `"`, "%[1]s"), "100%"} {
		c := w.login(1, only(map[string]any{"auth_token": secret, "name": name}))
		if err := c.Pub(`"`, "", "x"); !errors.Is(err, wire.ErrDenied) {
			w.t.Errorf("a forbidden operation gives %v", err)
		}
	}

	cluster.WaitFor(w.t, patience, "all three violations to be the joker's", func() error {
		var d bus.UserDiagnosis
		w.API(1, w.dev).Want(w.t, http.StatusOK, "GET", "/v1/users/joker/diagnosis", nil).Decode(w.t, &d)
		count := 0
		for _, e := range d.Violations {
			count += e.Count
		}
		if count != 3 {
			return fmt.Errorf("%+v", d.Violations)
		}
		return nil
	})
	w.wantHidden(w.rival, []string{"rival"}, "planted", "publish_violation")
}

func (w viewerWorld) testStreams() {
	ctx := w.t.Context()
	secret, _ := w.serviceToken("worker", "shop")
	js, err := jetstream.New(w.connectAt(1, secret), jetstream.WithDefaultTimeout(patience))
	noError(w.t, err)
	orders, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}, Replicas: 3, MaxBytes: 1 << 20})
	noError(w.t, err)
	for range 2 {
		_, err = js.Publish(ctx, "orders.new", nil)
		noError(w.t, err)
	}

	consumers := map[string]jetstream.Consumer{}
	for _, config := range []jetstream.ConsumerConfig{
		{Durable: "typo", FilterSubject: "order.new"}, {Durable: "unread"}, {Durable: "full", MaxAckPending: 1},
	} {
		consumers[config.Durable], err = orders.CreateConsumer(ctx, config)
		noError(w.t, err)
	}
	for _, name := range []string{"typo", "full"} {
		pulling, err := consumers[name].Consume(func(jetstream.Msg) {})
		noError(w.t, err)
		defer pulling.Stop()
	}

	w.waitForText(w.dev, "consumer show shop/ORDERS unread", "No client is pulling")
	for name, reason := range map[string]string{
		"typo": "order.new can't match any of the stream's subjects (orders.>)", "full": "limit of unacknowledged messages",
	} {
		if output := w.waitForText(w.dev, "consumer show shop/ORDERS "+name, reason, "Waiting pulls: 1"); strings.Contains(output, "No client") {
			w.t.Errorf("consumer %s is being pulled from, but: %s", name, output)
		}
	}
	if output := w.waitForText(w.dev, "stream show shop/ORDERS", "stream get"); strings.Contains(output, "stream view") {
		w.t.Errorf("a read-only user is told to create a consumer: %s", output)
	}

	noError(w.t, js.DeleteStream(ctx, "ORDERS"))
	w.waitForText(w.dev, "status --verbose", "worker asked to delete stream shop/ORDERS", "unibusctl stream list --account shop")
	w.wantHidden(w.rival, nil, "ORDERS")
}

func (w viewerWorld) testOwner() {
	lead := w.granted("lead", "--owner", "--yes")
	secret, id := w.token(lead, "shop-mailer", "--account", "shop")
	conns := w.loginEverywhere(tokenOf(secret))
	w.wantRefusal(w.dev, "only an", "conn", "kick", "shop-mailer", "--account", "shop", "--yes")
	team.WantOpen(w.t, conns...)
	w.waitForText(lead, "conn kick shop-mailer --dry-run", "close 3 connections of shop-mailer in account shop")
	team.MustSucceed(w.t, w.as(lead, "conn", "kick", "shop-mailer", "--yes"))
	team.WantClosed(w.t, conns...)

	team.MustSucceed(w.t, w.as(lead, "token", "revoke", id, "--yes"))
	w.wantRefused("a revoked token", tokenOf(secret))
	w.waitForText(w.dev, "conn problems shop-mailer", "token has ended", "Ask an owner")
	w.waitForText(lead, "conn problems shop-mailer", "unibusctl token create --user shop-mailer --account shop")
	w.token(lead, "--user", "shop-mailer", "--account", "shop")
}

func (w viewerWorld) testRevokedViewer() {
	leaver := w.granted("leaver", "--read-only")
	secret, _ := w.serviceToken("steady", "shop")
	w.loginEverywhere(tokenOf(secret))
	var page bus.ConnectionList
	w.API(1, leaver).Want(w.t, http.StatusOK, "GET", "/v1/connections?limit=1", nil).Decode(w.t, &page)
	if page.Next == "" {
		w.t.Fatalf("the first page is %+v", page)
	}

	w.admin("account", "revoke", "shop", "leaver", "--yes")
	if r := w.API(1, leaver).Want(w.t, http.StatusOK, "GET", "/v1/connections?limit=1&after="+page.Next, nil); strings.Contains(r.String(), "steady") {
		w.t.Errorf("a former viewer gets the next page: %s", r)
	}
	for _, node := range w.Nodes() {
		for _, path := range []string{"/v1/connections?app_account=shop", "/v1/connection-events?app_account=shop", "/v1/users/steady/diagnosis"} {
			w.API(node, leaver).Want(w.t, http.StatusForbidden, "GET", path, nil)
		}
	}
	w.wantHidden(leaver, nil, "steady", "invoicer", "secret-key", "ORDERS")
}

func (w viewerWorld) testDeadNode() {
	secret, _ := w.machine("remote", "--allow-publish", "orders.>", "--allow-subscribe", "orders.>")
	if err := w.login(3, tokenOf(secret)).Pub("before.the.crash", "", "x"); !errors.Is(err, wire.ErrDenied) {
		w.t.Errorf("a forbidden operation gives %v", err)
	}
	w.waitForJSON(w.dev, "/v1/connection-events?user=remote", "before.the.crash")

	w.Kill(3, cluster.Membership, cluster.Authcallout, cluster.NATS)
	w.waitForText(w.dev, "conn problems --account shop", "before.the.crash", "Permission violations are unknown on n3")
	w.waitForText(w.dev, "conn list --account shop", "n3 did not answer")

	w.StartNode(3)
	w.WaitHealthy(2*patience, 3)
	w.waitForJSON(w.dev, "/v1/connection-events?user=remote", "before.the.crash", `"missing":[]`, `"count":1`)
}
