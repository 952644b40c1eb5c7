package accounts

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/tier"
)

// shopConf has two accounts, eight users, a stream export, a service export and a mapping. Each password contains "hunter".
const shopConf = `
jetstream {store_dir: %q}
system_account: SYS
accounts {
  SYS {users: [{user: sys, password: hunter-sys}]}
  include "accounts.conf"
}`

const shopAccountsConf = `
REPLIES: "_INBOX.>"
SHOP {
  jetstream: enabled
  mappings {"legacy.orders.*": "orders.$1"}
  exports: [{stream: "orders.>", accounts: [STATS]}, {service: "prices.*"}]
  users: [
    {user: admin, password: hunter-admin}
    {nkey: %s, permissions: {publish: "orders.>", subscribe: $REPLIES}}
    {user: legacy, password: hunter-legacy, permissions: {publish: ["orders.>", "legacy.>"], subscribe: $REPLIES}}
    {nkey: %s, permissions: {publish: ["$JS.API.CONSUMER.*.ORDERS.billing", "$JS.API.CONSUMER.MSG.NEXT.ORDERS.billing", "$JS.ACK.>"], subscribe: $REPLIES}}
    {user: carts, password: hunter-carts, permissions: {publish: ["$JS.API.>", "$KV.carts.>"], subscribe: $REPLIES}}
    {user: prices, password: hunter-prices, permissions: {subscribe: "prices.* pricers", allow_responses: true}}
  ]
}
STATS {
  jetstream: enabled
  imports: [
    {stream: {account: SHOP, subject: "orders.>"}, prefix: shop}
    {service: {account: SHOP, subject: "prices.*"}, to: "shop.prices.*"}
  ]
  users: [
    {user: Analyst, password: hunter-analyst}
    {user: dashboard, password: hunter-dashboard, permissions: {publish: "shop.prices.*", subscribe: ["shop.orders.>", $REPLIES]}}
  ]
}`

// An installation moves in eight commands and without a typed pattern. Then its services work with a new address and credential,
// apart from the mapping, which the plan names.
func TestInstallationMoves(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	t.Run("nats-server 2.9", func(t *testing.T) { checkInstallationMoves(t, external.OldNATS(t)) })
	t.Run("pinned", func(t *testing.T) { checkInstallationMoves(t, filepath.Join(cluster.Binaries(t), "nats-server")) })
}

func shopUsers(t *testing.T) map[string]oldUser {
	users := map[string]oldUser{"web": newKeyUser(t, "web"), "billing": newKeyUser(t, "billing")}
	for _, name := range []string{"admin", "legacy", "carts", "prices", "Analyst", "dashboard"} {
		users[name] = oldUser{name: name, password: "hunter-" + strings.ToLower(name)}
	}
	return users
}

func jetStreamOf(t *testing.T, nc *nats.Conn) jetstream.JetStream {
	t.Helper()
	js, err := jetstream.New(nc)
	noError(t, err)
	return js
}

func checkInstallationMoves(t *testing.T, server string) {
	users := shopUsers(t)
	dir := t.TempDir()
	writeOldFile(t, dir, "accounts.conf", fmt.Sprintf(shopAccountsConf, users["web"].publicKey(), users["billing"].publicKey()))
	conf := writeOldFile(t, dir, "nats-server.conf", fmt.Sprintf(shopConf, t.TempDir()))
	old := external.StartPlainNATS(t, server, conf)
	fillShop(t, func(name string) *nats.Conn { return connectPatiently(t, old, users[name].login()) })

	l := startLocal(t)
	planArgs := conf + " --from nats://sys:hunter-sys@" + old
	m := l.moveAccess(planArgs)
	logins := map[string]string{"shop": "nats://admin:hunter-admin@" + old, "stats": "nats://Analyst:hunter-analyst@" + old}
	for _, command := range []string{"migrate copy %s --from %s --final --yes", "migrate check %s --from %s --yes"} {
		for account, login := range logins {
			l.run(0, fmt.Sprintf(command, account, login))
		}
	}

	l.run(1, "migrate check stats --from "+logins["shop"], `a login to the old account "SHOP"`)

	t.Run("the plan names the mapping", func(t *testing.T) {
		left := slices.DeleteFunc(slices.Clone(m.plan.Findings), func(f moveFinding) bool {
			isAboutEveryMove := f.Kind == "change" || strings.HasPrefix(f.What, "Behind a proxy")
			return isAboutEveryMove || f.Kind == "note" || f.Kind == "fewer_rights" || strings.Contains(f.What, "system account")
		})
		if len(left) != 1 || !strings.Contains(left[0].What, "legacy.orders.*") ||
			!slices.Contains(left[0].Who, "legacy") || !slices.Contains(left[0].Who, "stream shop/ORDERS") || slices.Contains(left[0].Who, "carts") {
			t.Errorf("findings: %+v", m.plan.Findings)
		}
	})
	t.Run("services", func(t *testing.T) {
		m.t = t
		checkShopWorks(t, func(name string) *nats.Conn { return m.connect(users[name]) })
	})
	t.Run("a login for each account sees the same streams", func(t *testing.T) {
		l.t = t
		l.run(0, "migrate "+conf+" --from "+logins["shop"]+" --from "+logins["stats"], "was SHOP, with 3 streams", "was STATS, with 1 stream")
		l.run(0, "migrate "+planArgs, "was SHOP, with 3 streams", "was STATS, with 1 stream")
		l.run(1, "migrate "+conf+" --from nats://sys:wrong@"+old, "refuses the login")
		l.run(1, "migrate "+conf+" --from nats://prices:hunter-prices@"+old, "sees neither streams nor connections")
	})
	t.Run("second run", func(t *testing.T) {
		m.t = t
		m.checkSecondRun(planArgs)
	})
	t.Run("no old secret", func(t *testing.T) {
		m.t = t
		m.checkFiles(m.run(0, "migrate plan -v "+planArgs) + m.run(0, "migrate plan --json "+planArgs))
	})
}

// fillShop creates three streams and a bucket. The consumer billing has acknowledged the first of three orders.
func fillShop(t *testing.T, connect func(user string) *nats.Conn) {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	_, err := jetStreamOf(t, connect("Analyst")).CreateStream(ctx, jetstream.StreamConfig{Name: "SEEN", Subjects: []string{"shop.orders.>"}})
	noError(t, err)
	shop := jetStreamOf(t, connect("admin"))
	_, err = shop.CreateStream(ctx, jetstream.StreamConfig{Name: "CACHE", Subjects: []string{"cache.>"}, Storage: jetstream.MemoryStorage})
	noError(t, err)
	_, err = shop.CreateStream(ctx, jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}, MaxBytes: 400 << 20})
	noError(t, err)
	billing, err := shop.CreateConsumer(ctx, "ORDERS", jetstream.ConsumerConfig{Durable: "billing", AckPolicy: jetstream.AckExplicitPolicy})
	noError(t, err)
	for _, subject := range []string{"orders.1", "legacy.orders.2", "orders.3", "cache.a"} {
		noError(t, shop.Conn().Publish(subject, []byte(subject)))
	}
	wantMessages(t, shop, "ORDERS", 3)
	wantMessages(t, shop, "CACHE", 1)
	first, err := billing.Next()
	noError(t, err)
	noError(t, first.DoubleAck(ctx))
	carts, err := shop.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "carts"})
	noError(t, err)
	_, err = carts.PutString(ctx, "ann", "2 apples")
	noError(t, err)
}

func checkShopWorks(t *testing.T, connect func(user string) *nats.Conn) {
	stats := jetStreamOf(t, connect("Analyst"))
	wantMessages(t, stats, "SEEN", 3)
	wantMessages(t, jetStreamOf(t, connect("admin")), "CACHE", 1)
	dashboard := connect("dashboard")
	seen, err := dashboard.SubscribeSync("shop.orders.>")
	noError(t, err)
	noError(t, dashboard.Flush())
	web := jetStreamOf(t, connect("web"))
	eventually(t, "a new order", func(ctx context.Context) error {
		_, err := web.Publish(ctx, "orders.4", []byte("orders.4"), jetstream.WithMsgID("4"))
		return err
	})
	if msg, err := seen.NextMsg(patience); err != nil || msg.Subject != "shop.orders.4" {
		t.Errorf("the import delivers %+v: %v", msg, err)
	}
	wantMessages(t, stats, "SEEN", 4)

	billing, err := jetStreamOf(t, connect("billing")).Consumer(t.Context(), "ORDERS", "billing")
	noError(t, err)
	if next, err := billing.Next(); err != nil || next.Subject() != "orders.2" {
		t.Errorf("billing does not go on with the second order: %v", err)
	}
	carts, err := jetStreamOf(t, connect("carts")).KeyValue(t.Context(), "carts")
	noError(t, err)
	if entry, err := carts.Get(t.Context(), "ann"); err != nil || string(entry.Value()) != "2 apples" {
		t.Errorf("the cart is lost: %v", err)
	}

	prices := connect("prices")
	_, err = prices.QueueSubscribe("prices.*", "pricers", func(msg *nats.Msg) { _ = msg.Respond([]byte("42")) })
	noError(t, err)
	noError(t, prices.Flush())
	if reply, err := dashboard.Request("shop.prices.apple", nil, patience); err != nil || string(reply.Data) != "42" {
		t.Errorf("the imported service: %v", err)
	}
	noError(t, prices.Publish("_INBOX.somebody", nil))
	noError(t, prices.Flush())
	if err := prices.LastError(); err == nil || !strings.Contains(err.Error(), "_INBOX.somebody") {
		t.Errorf("the responder has more rights than before: %v", err)
	}
}

// checkSecondRun repeats the commands, which must change nothing and overwrite no edit.
func (m move) checkSecondRun(planArgs string) {
	tokens := m.run(0, "token list")
	m.run(0, "migrate plan "+planArgs+" --out "+m.files)
	m.run(0, "account import "+m.files+"/accounts.env")
	m.run(0, "apply "+m.files+"/access.yaml --check")
	issue := "migrate tokens " + m.files + "/access.yaml --out " + m.files + "/tokens"
	m.run(0, issue, "carts.token", "KEY@HOST:PORT")
	m.run(0, issue+" --expires 30d", "keep the expiry that they had")
	noError(m.t, os.Remove(m.files+"/tokens/carts.token"))
	m.run(0, issue, "of an earlier run")
	if now := m.run(0, "token list"); strings.Count(now, "\n") != strings.Count(tokens, "\n") {
		m.t.Errorf("the tokens were\n%s\nand are\n%s", tokens, now)
	}
	if listed := m.run(0, "token list --json"); strings.Count(listed, `"expires_at": null`) != 6 {
		m.t.Errorf("want six tokens without an expiry: %s", listed)
	}
	writeOldFile(m.t, m.files+"/tokens", "carts.token", "something else")
	m.run(1, issue, "carts.token exists")

	rows, err := os.ReadFile(m.files + "/accounts.env")
	noError(m.t, err)
	writeOldFile(m.t, m.files, "accounts.env", strings.ReplaceAll(string(rows), "streams=20", "streams=30"))
	m.run(1, "migrate plan "+planArgs+" --out "+m.files, "nothing was written")
	m.run(2, "account import "+m.files+"/accounts.env", "exists already")
	m.run(0, "account import "+m.files+"/accounts.env --yes", "streams=30")
}

func (m move) checkFiles(printed string) {
	noError(m.t, filepath.WalkDir(m.files, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		text, err := os.ReadFile(path)
		printed += string(text)
		if info, _ := entry.Info(); strings.HasSuffix(path, ".token") && info.Mode().Perm() != 0o600 {
			m.t.Errorf("%s has the mode %s", path, info.Mode())
		}
		return err
	}))
	if strings.Contains(printed, "hunter") {
		m.t.Errorf("an old password is in:\n%s", printed)
	}
}
