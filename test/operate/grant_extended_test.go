package operate

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// Responses, queue groups, presets and {handle} reach the servers, show as what they are, and last through the events of a grant.
func TestExtendedRights(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Accounts: []string{"shop"}, Long: true})
	w.WriteAdminSeed(w.Admin)
	grantWorld{w, t}.setUpGroups()
	for _, c := range []struct {
		name  string
		check func(grantWorld)
	}{
		{"responses", grantWorld.checkResponses},
		{"sessions", grantWorld.checkSessionsEndWithRights},
		{"words", grantWorld.checkPresetsInWords},
		{"a file", grantWorld.checkExtendedRightsInFile},
		{"a group", grantWorld.checkHandleInGroup},
		{"an invite", grantWorld.checkHandleInInvite},
		{"a restore", grantWorld.checkExtendedRightsOutlastRestore},
	} {
		t.Run(c.name, func(t *testing.T) { c.check(grantWorld{&world{w.In(t)}, t}) })
	}
}

func (w grantWorld) grantNew(name string, flags ...string) *team.Person {
	w.t.Helper()
	p := w.AddUser(name)
	must(w.t, team.RetryCommand(func() cluster.Result { return w.CLI(append([]string{"account", "grant", "shop", name}, flags...)...) }))
	return p
}

// enterShop connects to n1, where a flush proves that the server has passed a message on.
func (w grantWorld) enterShop(p *team.Person) (nc *nats.Conn) {
	w.t.Helper()
	cluster.WaitFor(w.t, time.Minute, "a login of "+p.Name, func() (err error) {
		nc, err = w.Dial(1, keyOfPerson(p), nats.Token("APP_shop"), nats.NoReconnect(), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
		return err
	})
	return nc
}

// wantPublishing fails the test unless a new login of p may publish to allowed, and not to refused.
func (w grantWorld) wantPublishing(p *team.Person, allowed, refused string) {
	w.t.Helper()
	nc := w.enterShop(p)
	defer nc.Close()
	for _, subject := range []string{allowed, refused} {
		if err := errors.Join(nc.Publish(subject, nil), nc.Flush(), nc.LastError()); (err == nil) != (subject == allowed) {
			w.t.Errorf("%s publishes to %s: %v", p.Name, subject, err)
		}
	}
}

func (w grantWorld) noError(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

// countResponses sends responder a request, lets it respond five times once the delay is over, and returns how many arrive.
func (w grantWorld) countResponses(caller, responder *nats.Conn, delay time.Duration) int {
	w.t.Helper()
	requests, requestsErr := responder.QueueSubscribeSync("prices.get", "workers")
	responses, err := caller.SubscribeSync("denied.reply")
	w.noError(errors.Join(requestsErr, err, responder.Flush(), caller.PublishRequest("prices.get", "denied.reply", nil)))
	request, err := requests.NextMsg(time.Minute)
	w.noError(err)
	received := time.Now()
	cluster.WaitFor(w.t, time.Minute, "the time for responses to end", func() error {
		if time.Since(received) < delay {
			return errors.New("it has not")
		}
		return nil
	})
	for range 5 {
		w.noError(request.Respond(nil))
	}
	w.noError(errors.Join(requests.Unsubscribe(), responder.Flush(), caller.Flush()))
	count, _, err := responses.Pending()
	w.noError(errors.Join(err, responses.Unsubscribe()))
	return count
}

func (w grantWorld) checkResponses() {
	caller := w.enterShop(w.grantNew("caller"))
	for i, c := range []struct {
		responses string
		delay     time.Duration
		want      int
	}{{"2/1h", 0, 2}, {"unlimited/unlimited", 0, 5}, {"5/50ms", 100 * time.Millisecond, 0}} {
		p := w.grantNew(fmt.Sprint("responder-", i), "--allow-responses", c.responses, "--allow-subscribe", "prices.> workers", "--deny-publish", "denied.>")
		nc := w.enterShop(p)
		if got := w.countResponses(caller, nc, c.delay); got != c.want {
			w.t.Errorf("with %s, %d responses arrive, want %d", c.responses, got, c.want)
		}
		_, err := nc.QueueSubscribeSync("prices.get", "others")
		if err = errors.Join(err, nc.Flush(), nc.LastError()); !strings.Contains(fmt.Sprint(err), `using queue "others"`) {
			w.t.Errorf("another queue group: %v", err)
		}
		w.waitForRights(keyOfPerson(p), "")
	}
	w.want(1, "acl can-i responder-0 publish denied.reply --account shop", "2 responses within 1h", "accepted as the response")
	w.want(1, "acl can-i responder-0 subscribe prices.get --account shop", "in queue group workers")
	w.want(0, "acl can-i responder-0 subscribe prices.get --account shop --queue workers")
	w.want(0, "acl explain responder-0", "respond", "also a denied one", "prices.> workers")
	w.want(2, "account grant shop responder-0 --subscribe-only --allow-responses 1/2m", "excludes")
	w.want(0, "account grant shop responder-0 --subscribe-only")
	if shown := w.want(0, "user show responder-0"); strings.Contains(shown, "responses") {
		w.t.Errorf("subscribe-only keeps the responses: %s", shown)
	}
}

// Each change closes the connection before the command returns, also one that leaves the patterns as they are.
func (w grantWorld) checkSessionsEndWithRights() {
	p := w.grantNew("worker", "--preset", "write-bucket:a", "--allow-responses", "5/1m", "--allow-subscribe", "jobs", "--allow-subscribe", "q")
	for _, change := range [][]string{
		{"--allow-responses", "1/1m"}, {"--allow-responses", "1/1s"}, {"--preset", "read-bucket:a"}, {"--private-inbox"}, {"--allow-subscribe", "jobs q"},
	} {
		nc := w.enterShop(p)
		grant := append([]string{"account", "grant", "shop", "worker"}, change...)
		must(w.t, team.RetryCommand(func() cluster.Result { return w.CLI(grant...) }))
		if nc.Flush() == nil {
			w.t.Errorf("a connection keeps its rights after %q", change)
		}
		nc = w.enterShop(p)
		must(w.t, team.RetryCommand(func() cluster.Result { return w.CLI(grant...) }))
		if err := nc.Flush(); err != nil {
			w.t.Errorf("repeating %q closes a connection: %v", change, err)
		}
	}
}

func (w grantWorld) checkPresetsInWords() {
	const exposed = "default inbox (can read everybody's replies)"
	p := w.AddUser("reader")
	w.want(0, "account grant shop reader --preset read-bucket:carts --preset call:prices", "preset read-bucket:carts call:prices", exposed)
	for _, command := range []string{"account show shop", "user show reader", "acl explain reader", "audit list --action account.grant"} {
		w.want(0, command, "preset read-bucket:carts", exposed)
	}
	w.want(1, "acl can-i reader publish $JS.API.STREAM.DELETE.KV_carts --account shop")
	w.want(0, "account grant shop reader --private-inbox", "must set the inbox prefix _INBOX.reader")
	w.want(1, "account grant shop reader --allow-subscribe _INBOX.>", "reads the inboxes of others")
	w.want(0, "account grant shop reader --deny-publish $JS.FC.>", "WARNING", "read-bucket:carts needs")

	home := w.t.TempDir()
	settings := map[string]string{"UNIBUS_IDENTITY": p.SeedFile(w.t), "XDG_CONFIG_HOME": home}
	must(w.t, w.CLIEnvironment(settings, nil, "account", "context", "shop"))
	w.wantInboxInContext(filepath.Join(home, "nats", "context", "unibus-shop.json"), "_INBOX.reader")
}

func (w grantWorld) wantInboxInContext(file, inbox string) {
	w.t.Helper()
	if text, err := os.ReadFile(file); err != nil || !strings.Contains(string(text), `"`+inbox+`"`) {
		w.t.Errorf("the context lacks the inbox %s: %s, %v", inbox, text, err)
	}
}

func (w grantWorld) checkExtendedRightsInFile() {
	p := w.grantNew("billing", "--preset", "publish:orders.>")
	file := w.writeFile(`version: 3
accounts:
  shop:
    users:
      billing: {presets: ["write-bucket:home-{handle}"], private_inbox: true, responses: 2/30s, subscribe: {allow: [bills.> workers]}}
tests:
  billing:
    - can publish $KV.home-billing.key in shop
    - can subscribe bills.new queue workers in shop
    - cannot subscribe bills.new queue others in shop
`)
	w.want(0, "apply --yes "+file, "preset write-bucket:home-billing", "preset publish:orders.>", "2 responses within 30s to any subject")
	w.wantPublishing(p, "$KV.home-billing.key", "orders.new")
	w.want(0, "apply --check "+file)
	w.want(1, "apply --check "+w.writeFile("version: 3\ntests: {billing: cannot subscribe bills.new in shop}"), "in queue group workers")
	exported := w.want(0, "access export", "write-bucket:home-billing", "responses: 2/30s", "private_inbox: true", "bills.> workers")
	w.want(0, "apply --check --prune "+w.writeFile(exported))
}

func (w grantWorld) checkHandleInGroup() {
	ann, ben := w.addMember("ann"), w.addMember("ben")
	w.giveGroup(`{presets: ["write-bucket:{handle}", serve:prices], private_inbox: true, responses: 1/2m, publish: {allow: ["status.{handle}"]}}`)
	w.wantPublishing(ann, "status.ann", "status.ben")
	w.wantPublishing(ben, "$KV.ben.key", "$KV.ann.key")
	w.want(0, "account grant shop ben --preset read-bucket:{handle}", "loses it with the group")
	w.wantPublishing(ben, "status.ben", "$KV.ben.key")
	w.want(0, "user show ben", "preset read-bucket:ben", "1 response", "private inbox _INBOX.ben", "limited")
	w.want(0, "apply --check --prune "+w.writeFile(w.want(0, "access export", "status.{handle}")))
}

func (w grantWorld) checkHandleInInvite() {
	var made struct{ Join string }
	out := w.want(0, "invite create --json --uses 2 --handles edge-* --account shop --default --preset publish:load.{handle} --private-inbox")
	w.noError(json.Unmarshal([]byte(out), &made))
	host := &newcomer{w.world, w.t.TempDir(), strings.Fields(made.Join)[1:]}
	host.join(w.t, 0, "is now connected", "--handle", "edge-1")
	w.wantInboxInContext(filepath.Join(host.home, ".config", "nats", "context", "unibus-edge-1.json"), "_INBOX.edge-1")
	w.want(0, "acl can-i edge-1 publish load.edge-1")
	w.want(1, "acl can-i edge-1 publish load.edge-2")
	exported := w.want(0, "access export", "publish:load.{handle}")
	if strings.Contains(exported, "load.edge-1") {
		w.t.Errorf("the export does not leave the host to its invite:\n%s", exported)
	}
}

func (w grantWorld) checkExtendedRightsOutlastRestore() {
	w.grantNew("kept", "--preset", "publish:orders.new", "--private-inbox", "--allow-responses", "3/1m", "--allow-subscribe", "jobs q")
	next := team.NewPerson(w.t, "kept")
	w.want(0, "user rotate kept --yes --sign-pub "+next.Key().NKey())
	before := w.want(0, "access export")
	dir := w.t.TempDir()
	key, backup := filepath.Join(dir, "key"), filepath.Join(dir, "backup")
	w.want(0, "backup key --out "+key)
	w.want(0, "--direct backup create --out "+backup+" --recipients-file "+key+".pub")
	for _, i := range w.Nodes() {
		w.Kill(i)
		w.noError(os.RemoveAll(filepath.Join(w.NodeDir(i), "state")))
	}
	for _, i := range w.Nodes() {
		w.StartNode(i)
	}
	w.WaitHealthy(2 * time.Minute)
	w.want(0, "--direct restore "+backup+" --yes --age-identity "+key)
	w.waitForRights(keyOfPerson(next), "orders.new")
	w.want(0, "user show kept", "preset publish:orders.new", `"jobs q"`, "3 responses within 1m", "private inbox _INBOX.kept")
	w.want(0, "apply --check "+w.writeFile(before))
}

// refuseExtendedRights checks that level 9 refuses them. The returned function checks at level 10 that the unibusctl in the directory old
// neither misreads nor drops them.
func refuseExtendedRights(w grantWorld, old string) (check func()) {
	w.t.Helper()
	const rights = " --preset publish:orders.new --allow-publish payments.new"
	w.want(1, "account grant shop sender"+rights, "level 10")
	return func() {
		w.t.Helper()
		p := w.AddUser("with-preset")
		w.want(0, "account grant shop with-preset"+rights)
		defer func(now string) { w.Bin = now }(w.Bin)
		now := w.Bin
		w.Bin = old
		w.want(1, "acl can-i with-preset subscribe secrets --account shop", "extended")
		exported := w.writeFile(w.want(0, "access export", "access: extended"))
		w.want(1, "apply --yes "+exported, "extended")
		w.want(1, "apply --yes "+w.writeFile("version: 3\naccounts: {shop: {users: {with-preset: {publish: {allow: [payments.new]}}}}}"), "would drop")
		w.want(0, "account grant shop with-preset --expires 2h")
		w.Bin = now
		w.want(1, "apply --yes "+exported, "older client")
		w.waitForRights(keyOfPerson(p), "orders.new payments.new")
	}
}
