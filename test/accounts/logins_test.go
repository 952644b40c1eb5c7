package accounts

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// Grants and login tokens lead where they should and nowhere else, and their end is confirmed like that of a membership.
func TestLogins(t *testing.T) {
	tier.Slow(t, tier.Race)
	t.Parallel()
	w := startLoginWorld(t, cluster.Options{})
	t.Run("connections are known at once", func(t *testing.T) { w.in(t).testConnectionsAreKnown() })
	t.Run("credential chooses the account", func(t *testing.T) { w.in(t).testCredentialChoosesAccount() })
	t.Run("default account", func(t *testing.T) { w.in(t).testDefaultAccount() })
	t.Run("rights", func(t *testing.T) { w.in(t).testRights() })
	t.Run("every end is confirmed", func(t *testing.T) { w.in(t).testEveryEndIsConfirmed() })
	t.Run("token for rooms", func(t *testing.T) { w.in(t).testTokenForRooms() })
	t.Run("who creates tokens", func(t *testing.T) { w.in(t).testWhoCreatesTokens() })
	t.Run("no token in a log", func(t *testing.T) { w.in(t).testNoTokenInLogs() })
	w.WantNoSweepFindings()
}

// The auth services learn of each connection from its event. Their sweeps are 30 s apart, so sweeps alone could make at most
// one of the three rounds pass.
func (w loginWorld) testConnectionsAreKnown() {
	p := w.granted("known")
	for round := 1; round <= 3; round++ {
		w.login(round, keyInShop(p))
		cluster.WaitReady(w.t, 20*time.Second, "the auth services to know the connection", func() error {
			if known := w.Metric(cluster.Authcallout, "unibus_enforce_connections"); int(known) != round*len(w.Nodes()) {
				return fmt.Errorf("together they know %g", known)
			}
			return nil
		})
	}
}

func (w loginWorld) testCredentialChoosesAccount() {
	p := w.granted("ann")
	secret, _ := w.token(p, "--account", "shop")
	creds := func(more map[string]any) credential { // what a client with a creds file sends
		return func(nonce string) map[string]any {
			fields := keyOf(p, more)(nonce)
			delete(fields, "nkey")
			fields["jwt"] = "not.a.jwt"
			return fields
		}
	}
	for what, with := range map[string]credential{
		"nkey and name":       keyInShop(p),
		"nkey and user":       keyOf(p, map[string]any{"user": "APP_shop"}),
		"token":               tokenOf(secret),
		"password":            only(map[string]any{"user": "anybody", "pass": secret}),
		"password of ops":     only(map[string]any{"user": team.PublicKey(w.t, w.Seed("ops")), "pass": secret}),
		"creds, key and name": creds(map[string]any{"user": p.Key().NKey(), "pass": "APP_shop"}),
	} {
		w.wantAccount("APP_shop", what, with)
	}
	w.wantAccount("BUS", "a bare nkey", keyOf(p, nil))
	w.wantAccount("BUS", "creds and key", creds(map[string]any{"auth_token": p.Key().NKey()}))
	for _, name := range []string{"SYS", "CTRL", "AUTH", "shop", "$G"} { // released programs may send any text there
		w.wantAccount("BUS", "an nkey with "+name, keyOf(p, map[string]any{"auth_token": name, "user": name, "pass": name}))
	}
	for what, with := range map[string]credential{
		"another account":           keyOf(p, map[string]any{"auth_token": "APP_billing"}),
		"a prefixed system account": keyOf(p, map[string]any{"auth_token": "APP_SYS"}),
		"a name alone":              tokenOf("APP_shop"),
		"a key without signature":   only(map[string]any{"user": p.Key().NKey(), "pass": "APP_shop"}),
		"creds without a key":       creds(nil),
		"creds with another's key":  creds(map[string]any{"auth_token": w.Admin.Key().NKey()}),
		"a token and an account":    only(map[string]any{"user": "APP_billing", "pass": secret}),
		"a token and a key":         keyOf(w.Admin, map[string]any{"auth_token": secret}),
		"a wrong secret":            tokenOf(secret[:len(secret)-32] + strings.Repeat("a", 32)),
		"an admin without a grant":  keyInShop(w.Admin),
	} {
		if c := w.tryLogin(1, with); c != nil {
			w.t.Errorf("%s is admitted to %s", what, w.accountOf(1, c))
		}
	}
	for _, url := range []string{
		strings.Replace(w.NATSURL(1), "://", "://"+secret+"@", 1),
		strings.Replace(w.APIURL(2), "https://", "wss://"+secret+"@", 1) + protocol.WebSocketPath,
		strings.Replace(w.APIURL(3), "https://", "wss://web:"+secret+"@", 1) + protocol.WebSocketPath,
	} {
		w.wantKeyValueStore(url)
	}
	w.wantKeyValueStore(strings.Replace(w.APIURL(1), "https://", "wss://", 1)+protocol.WebSocketPath,
		nats.Nkey(p.Key().NKey(), p.Sign), nats.Token("APP_shop"))
}

// wantKeyValueStore fails the test unless nats.go can use a bucket with nothing but these settings.
func (w loginWorld) wantKeyValueStore(url string, options ...nats.Option) {
	w.t.Helper()
	cluster.WaitFor(w.t, patience, "a value in a bucket", func() error {
		nc, err := nats.Connect(url, append(options, nats.RootCAs(w.CA()))...)
		if err != nil {
			return err
		}
		defer nc.Close()
		js, _ := jetstream.New(nc)
		kv, err := js.CreateOrUpdateKeyValue(w.t.Context(), jetstream.KeyValueConfig{Bucket: "carts"})
		if err == nil {
			_, err = kv.PutString(w.t.Context(), "ann", "one")
		}
		return err
	})
}

func (w loginWorld) testDefaultAccount() {
	p := w.AddUser("web")
	inRooms := w.login(1, keyOf(p, nil))
	w.admin("account", "grant", "shop", "web", "--default")
	team.WantClosed(w.t, inRooms)
	w.wantAccount("APP_shop", "a bare nkey", keyOf(p, nil))

	w.AddRoom("lobby", w.Admin, bus.RoomOptions{})
	w.wantRefusal(w.Admin, "cannot be a member of rooms", "room", "add", "lobby", "web")
	w.wantRefusal(w.Admin, "cannot have both rooms and a default account", "account", "grant", "shop", "admin", "--default")

	w.admin("account", "revoke", "shop", "web", "--yes")
	w.wantRefused("a bare nkey whose grant has ended", keyOf(p, nil))
	w.admin("user", "set", "web", "--no-default-account")
	w.admin("room", "add", "lobby", "web")
	w.wantAccount("BUS", "a bare nkey", keyOf(p, nil))
}

func (w loginWorld) testRights() {
	watcher := w.granted("watcher", "--subscribe-only")
	clerk := w.granted("clerk", "--full", "--allow-publish", "orders.>", "--deny-publish", "orders.old", "--deny-subscribe", "audit.>")
	for _, c := range []struct {
		p             *team.Person
		verb, subject string
		allowed       bool
	}{
		{watcher, "subscribe", "orders.*", true},
		{watcher, "subscribe", ">", true},
		{watcher, "subscribe", "$KV.carts.>", false},
		{watcher, "publish", "orders.new", false},
		{watcher, "publish", "$JS.API.INFO", false},
		{clerk, "publish", "orders.new", true},
		{clerk, "publish", "orders.old", false},
		{clerk, "publish", "audit.x", false},
		{clerk, "subscribe", "other", true},
		{clerk, "subscribe", "audit.x", false},
	} {
		conn := w.login(1, keyInShop(c.p))
		var err error
		if c.verb == "publish" {
			err = conn.Pub(c.subject, "", "x")
		} else {
			err = conn.Sub(c.subject, "", "1")
		}
		explained := w.as(c.p, "acl", "can-i", c.p.Name, c.verb, c.subject, "--account", "shop")
		if (err == nil) != c.allowed || (explained.Code == 0) != c.allowed {
			w.t.Errorf("%s may %s %s: the server says %v, and can-i %+v", c.p.Name, c.verb, c.subject, err, explained)
		}
	}
	// A further limit keeps the others.
	w.admin("account", "grant", "shop", "watcher", "--deny-subscribe", "hr.>")
	if err := w.login(1, keyInShop(watcher)).Pub("orders.new", "", "x"); err == nil {
		w.t.Error("a deny pattern lets a subscriber publish")
	}
	w.admin("account", "grant", "shop", "watcher", "--full", "--subscribe-only")
	// A command that names only the expiry keeps the limits, and so does a new grant after a revoke.
	w.admin("account", "grant", "shop", "watcher", "--expires", "1h")
	w.admin("account", "revoke", "shop", "watcher", "--yes")
	if out := w.admin("account", "grant", "shop", "watcher"); !strings.Contains(out, "to watcher: subscribe-only: revision") {
		w.t.Errorf("granted again: %s", out)
	}
}

// An ending is a change after which the connections of a user to shop are closed.
type ending struct {
	name string
	args func(user, tokenID string) []string
	// keepsKey is set if the ending spares the connections made with the user's key. returns is set if the
	// credentials work again afterwards.
	keepsKey, returns bool
}

func endings(t *testing.T) []ending {
	return []ending{
		{name: "revoke", args: func(u, _ string) []string { return []string{"user", "revoke", u, "--yes"} }},
		{name: "suspend", args: func(u, _ string) []string { return []string{"user", "suspend", u} }},
		{name: "ungrant", args: func(u, _ string) []string { return []string{"account", "revoke", "shop", u, "--yes"} }},
		{name: "narrow", returns: true, args: func(u, _ string) []string {
			return []string{"account", "grant", "shop", u, "--deny-subscribe", "news"}
		}},
		{name: "token", keepsKey: true, args: func(_, id string) []string { return []string{"token", "revoke", id, "--yes"} }},
		{name: "rotate", args: func(u, _ string) []string {
			return []string{"user", "rotate", u, "--sign-pub", team.NewPerson(t, u).Key().NKey(), "--yes"}
		}},
	}
}

// victim is a user who listens to the subject news of shop on every node, with their key and with a token.
type victim struct {
	ending
	*team.Person
	secret, id     string
	byKey, byToken []*wire.Conn
}

func (w loginWorld) newVictim(e ending, suffix string) *victim {
	v := &victim{ending: e, Person: w.granted(e.name + suffix)}
	v.secret, v.id = w.token(v.Person, "--account", "shop")
	v.byKey, v.byToken = w.loginEverywhere(keyInShop(v.Person)), w.loginEverywhere(tokenOf(v.secret))
	for _, c := range slices.Concat(v.byKey, v.byToken) {
		noError(w.t, c.Sub("news", "", "1"))
	}
	return v
}

func (v *victim) command() []string { return v.args(v.Name, v.id) }

// doomed returns the connections that the ending closes.
func (v *victim) doomed() []*wire.Conn {
	if v.keepsKey {
		return v.byToken
	}
	return slices.Concat(v.byKey, v.byToken)
}

// wantNothingReaches publishes on news, and fails the test unless the doomed connections of v are closed
// without receiving that message.
func (w loginWorld) wantNothingReaches(v *victim, publisher *wire.Conn) {
	w.t.Helper()
	noError(w.t, publisher.Pub("news", "", "after "+v.Name))
	for n, c := range v.doomed() {
		if _, err := c.Await(func(m wire.Message) bool { return m.Payload == "after "+v.Name }); err == nil {
			w.t.Errorf("%s: connection %d gets a message after the change is confirmed", v.Name, n)
		}
	}
	team.WantClosed(w.t, v.doomed()...)
}

func (w loginWorld) testEveryEndIsConfirmed() {
	publisher := w.login(1, keyInShop(w.granted("publisher")))
	for _, e := range endings(w.t) {
		v := w.newVictim(e, "-api")
		var done bus.Change
		noError(w.t, json.Unmarshal([]byte(w.admin(append(v.command(), "--json")...)), &done))
		if !done.Verified || done.Servers != "3/3" {
			w.t.Errorf("%s: %+v", e.name, done)
		}
		w.wantNothingReaches(v, publisher)
		if e.keepsKey {
			team.WantOpen(w.t, v.byKey...)
		}
		switch {
		case e.returns:
			if err := w.login(3, tokenOf(v.secret)).Sub("news", "", "1"); !errors.Is(err, wire.ErrDenied) {
				w.t.Errorf("after a narrower grant, a new connection subscribes: %v", err)
			}
			continue
		case e.name == "suspend":
			w.wantAccount("WAIT", "the key of a suspended user", keyInShop(v.Person))
			w.admin("user", "resume", v.Name)
			w.wantAccount("APP_shop", "the key of a resumed user", keyInShop(v.Person))
		case e.name == "ungrant":
			w.wantRefused("a key without a grant", keyInShop(v.Person))
			w.admin("account", "grant", "shop", v.Name)
		}
		w.wantRefused("the token after "+e.name, tokenOf(v.secret)) // also when the access is back
	}
	team.WantOpen(w.t, publisher)
}

func (w loginWorld) testTokenForRooms() {
	p := w.granted("bot")
	w.AddRoom("plain", p, bus.RoomOptions{})
	w.AddRoom("vault", p, bus.RoomOptions{Encrypted: true})
	secret, id := w.token(p, "--rooms")
	w.wantAccount("BUS", "a token for the rooms", tokenOf(secret))
	c := w.login(1, tokenOf(secret))
	noError(w.t, c.Sub(protocol.RoomSubscribe("plain"), "", "1"))
	noError(w.t, c.Pub("room.plain."+p.Key().NKey()+".event", "", "x"))
	if err := c.Sub(protocol.RoomSubscribe("vault"), "", "2"); !errors.Is(err, wire.ErrDenied) {
		w.t.Errorf("a token subscribes to an encrypted room: %v", err)
	}
	for _, path := range []string{"/v1/me", "/v1/tokens", "/read"} {
		req, err := http.NewRequestWithContext(w.t.Context(), http.MethodGet, w.APIURL(1)+path, nil)
		noError(w.t, err)
		req.Header.Set("Authorization", "Bearer "+secret)
		resp, err := w.HTTP.Do(req)
		noError(w.t, err)
		if _ = resp.Body.Close(); resp.StatusCode != http.StatusUnauthorized && resp.StatusCode != http.StatusNotFound {
			w.t.Errorf("a login token gets status %d for %s", resp.StatusCode, path)
		}
	}
	_, unused := w.token(p, "--account", "shop")
	cluster.WaitFor(w.t, patience, "the last use of the token", func() error {
		list := w.tokens("bot")
		if len(list) != 2 || list[0].ID != id || list[0].LastUsed == nil || list[1].ID != unused || list[1].LastUsed != nil {
			return fmt.Errorf("%+v", list)
		}
		return nil
	})
	w.admin("room", "remove", "vault", "bot", "--yes")
	team.WantOpen(w.t, c) // it never had that room
	w.admin("room", "remove", "plain", "bot", "--yes")
	team.WantClosed(w.t, c)
}

func (w loginWorld) testWhoCreatesTokens() {
	person, machine, leaver := w.granted("person"), w.granted("machine"), w.AddUser("leaver")
	w.admin("user", "set", "machine", "--machine")
	w.admin("user", "set", "leaver", "--role", "admin")
	w.wantRefusal(w.Admin, "creates their own", "token", "create", "--account", "shop", "--user", "person")
	w.wantRefusal(person, "only an admin", "token", "create", "--account", "shop", "--user", "machine")
	w.wantRefusal(person, "no grant for account billing", "token", "create", "--account", "billing")
	w.wantRefusal(person, "only an admin", "account", "grant", "billing", "person")

	secret, id := w.token(leaver, "--account", "shop", "--user", "machine")
	w.wantRefusal(person, "no login token", "token", "revoke", id, "--yes")
	if r := w.as(person, "token", "list", "--json"); r.Code != 0 || strings.Contains(r.Stdout, id) {
		w.t.Errorf("a user lists the tokens of others: %+v", r)
	}
	if r := w.as(w.Admin, "user", "revoke", "leaver", "--yes"); !strings.Contains(r.Stderr, "unibusctl token revoke "+id) {
		w.t.Errorf("the revoke of an admin does not name the token that they have seen: %+v", r)
	}
	c := w.login(1, tokenOf(secret))
	if r := w.as(machine, "token", "revoke", id, "--yes"); r.Code != 0 {
		w.t.Errorf("a user cannot revoke their own token: %+v", r)
	}
	team.WantClosed(w.t, c)
}

func (w loginWorld) testNoTokenInLogs() {
	p := w.granted("logged")
	secret, id := w.token(p, "--account", "shop")
	forms := []credential{tokenOf(secret), only(map[string]any{"user": "web", "pass": secret})}
	for _, with := range forms {
		w.login(1, with)
	}
	w.admin("token", "revoke", id, "--yes")
	for _, with := range forms {
		w.wantRefused("a revoked token", with)
	}
	var audit string
	cluster.WaitFor(w.t, patience, "the audit entries", func() error {
		audit = w.admin("audit", "list", "--user", "logged", "--json")
		for _, words := range []string{`"account.grant"`, `"token.create"`, `"token.revoke"`, "active, account shop, token " + id} {
			if !strings.Contains(audit, words) {
				return fmt.Errorf("no %s in %s", words, audit)
			}
		}
		return nil
	})
	texts := map[string]string{"the audit log": audit, "the user": w.admin("user", "show", "logged", "--json")}
	for _, i := range w.Nodes() {
		for _, s := range []cluster.Service{cluster.NATS, cluster.Authcallout, cluster.Membership} {
			log, err := os.ReadFile(w.LogFile(i, s))
			noError(w.t, err)
			texts[w.LogFile(i, s)] = string(log)
		}
	}
	for where, text := range texts {
		if strings.Contains(text, "ubt_") {
			w.t.Errorf("%s has a login token", where)
		}
	}
}

// A grant and a token end at their expiry without a command, and the audit log says so.
func TestLoginsExpire(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startLoginWorld(t, cluster.Options{})
	guest := w.granted("guest")
	program := w.granted("program")
	extended := w.granted("extended", "--full", "--expires", "15s")
	ofGuest, _ := w.token(guest, "--account", "shop")
	brief, _ := w.token(program, "--account", "shop", "--expires", "15s")
	successor, _ := w.token(program, "--account", "shop")
	doomed := []*wire.Conn{w.login(1, keyInShop(guest)), w.login(2, tokenOf(ofGuest)), w.login(3, tokenOf(brief))}
	kept := []*wire.Conn{w.login(1, keyOf(guest, nil)), w.login(2, tokenOf(successor))}
	reconnecting, err := w.Dial(1, nats.Nkey(extended.Key().NKey(), extended.Sign), nats.Token("APP_shop"), nats.RootCAs(w.CA()),
		nats.MaxReconnects(-1), func(o *nats.Options) error { o.AllowReconnect = true; return nil })
	noError(t, err)
	defer reconnecting.Close()
	w.admin("account", "grant", "shop", "extended", "--expires", "never")
	w.admin("account", "grant", "shop", "guest", "--expires", "15s") // after the login, so its credential would last longer
	team.WantOpen(t, doomed[:2]...)
	cluster.WaitFor(t, patience, "the expired connections to be closed", func() error {
		team.WantOpen(t, kept...)
		if closed := team.ClosedIndexes(doomed); len(closed) < len(doomed) {
			return fmt.Errorf("only %v are", closed)
		}
		return nil
	})
	cluster.WaitFor(t, patience, "the expiry in the audit log", func() error {
		if out := w.admin("audit", "list", "--action", "account.expire", "--json"); !strings.Contains(out, guest.Key().NKey()) {
			return errors.New(out)
		}
		return nil
	})
	w.wantRefused("an expired grant", keyInShop(guest))
	w.wantRefused("an expired token", tokenOf(brief))
	w.admin("account", "grant", "shop", "guest")
	w.wantRefused("the token of an expired grant, after a new grant", tokenOf(ofGuest))
	cluster.WaitFor(t, patience, "the client whose grant was extended", reconnecting.Flush)
}
