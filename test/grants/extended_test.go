package grants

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
	w := team.Start(t, cluster.Options{Accounts: []string{"shop"}, Long: true})
	w.WriteAdminSeed(w.Admin)
	team.GrantWorld{World: w, T: t}.SetUpGroups()
	for _, c := range []struct {
		name  string
		check func(team.GrantWorld)
	}{
		{"responses", checkResponses},
		{"sessions", checkSessionsEndWithRights},
		{"words", checkPresetsInWords},
		{"a file", checkExtendedRightsInFile},
		{"a group", checkHandleInGroup},
		{"an invite", checkHandleInInvite},
		{"a restore", checkExtendedRightsOutlastRestore},
	} {
		t.Run(c.name, func(t *testing.T) { c.check(team.GrantWorld{World: w.In(t), T: t}) })
	}
}

func grantNew(w team.GrantWorld, name string, flags ...string) *team.Person {
	w.T.Helper()
	p := w.AddUser(name)
	team.MustSucceed(w.T, team.RetryCommand(func() cluster.Result { return w.CLI(append([]string{"account", "grant", "shop", name}, flags...)...) }))
	return p
}

func enterShop(w team.GrantWorld, p *team.Person) *nats.Conn {
	w.T.Helper()
	return enterAccount(w, "shop", p)
}

// enterAccount connects to n1, where a flush proves that the server has passed a message on.
func enterAccount(w team.GrantWorld, account string, p *team.Person) (nc *nats.Conn) {
	w.T.Helper()
	cluster.WaitReady(w.T, time.Minute, "a login of "+p.Name, func() (err error) {
		nc, err = w.Dial(1, team.KeyOfPerson(p), nats.Token("APP_"+account), nats.NoReconnect(), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
		return err
	})
	return nc
}

// wantPublishing fails the test unless a new login of p may publish to allowed, and not to refused.
func wantPublishing(w team.GrantWorld, p *team.Person, allowed, refused string) {
	w.T.Helper()
	nc := enterShop(w, p)
	defer nc.Close()
	for _, subject := range []string{allowed, refused} {
		if err := errors.Join(nc.Publish(subject, nil), nc.Flush(), nc.LastError()); (err == nil) != (subject == allowed) {
			w.T.Errorf("%s publishes to %s: %v", p.Name, subject, err)
		}
	}
}

// countResponses sends responder a request, lets it respond five times once the delay is over, and returns how many arrive.
func countResponses(w team.GrantWorld, caller, responder *nats.Conn, delay time.Duration) int {
	w.T.Helper()
	requests, requestsErr := responder.QueueSubscribeSync("prices.get", "workers")
	responses, err := caller.SubscribeSync("denied.reply")
	team.NoError(w.T, errors.Join(requestsErr, err, responder.Flush(), caller.PublishRequest("prices.get", "denied.reply", nil)))
	request, err := requests.NextMsg(time.Minute)
	team.NoError(w.T, err)
	received := time.Now()
	cluster.WaitFor(w.T, time.Minute, "the time for responses to end", func() error {
		if time.Since(received) < delay {
			return errors.New("it has not")
		}
		return nil
	})
	for range 5 {
		team.NoError(w.T, request.Respond(nil))
	}
	team.NoError(w.T, errors.Join(requests.Unsubscribe(), responder.Flush(), caller.Flush()))
	count, _, err := responses.Pending()
	team.NoError(w.T, errors.Join(err, responses.Unsubscribe()))
	return count
}

func checkResponses(w team.GrantWorld) {
	caller := enterShop(w, grantNew(w, "caller"))
	for i, c := range []struct {
		responses string
		delay     time.Duration
		want      int
	}{{"2/1h", 0, 2}, {"unlimited/unlimited", 0, 5}, {"5/50ms", 100 * time.Millisecond, 0}} {
		p := grantNew(w, fmt.Sprint("responder-", i), "--allow-responses", c.responses, "--allow-subscribe", "prices.> workers", "--deny-publish", "denied.>")
		nc := enterShop(w, p)
		if got := countResponses(w, caller, nc, c.delay); got != c.want {
			w.T.Errorf("with %s, %d responses arrive, want %d", c.responses, got, c.want)
		}
		_, err := nc.QueueSubscribeSync("prices.get", "others")
		if err = errors.Join(err, nc.Flush(), nc.LastError()); !strings.Contains(fmt.Sprint(err), `using queue "others"`) {
			w.T.Errorf("another queue group: %v", err)
		}
		w.WaitForRights(team.KeyOfPerson(p), "")
	}
	w.Want(1, "acl can-i responder-0 publish denied.reply --account shop", "2 responses within 1h", "accepted as the response")
	w.Want(1, "acl can-i responder-0 subscribe prices.get --account shop", "in queue group workers")
	w.Want(0, "acl can-i responder-0 subscribe prices.get --account shop --queue workers")
	w.Want(0, "acl explain responder-0", "respond", "also a denied one", "prices.> workers")
	w.Want(2, "account grant shop responder-0 --subscribe-only --allow-responses 1/2m", "can't be combined")
	w.Want(0, "account grant shop responder-0 --full --subscribe-only")
	if shown := w.Want(0, "user show responder-0"); strings.Contains(shown, "responses") {
		w.T.Errorf("subscribe-only keeps the responses: %s", shown)
	}
}

// Each change closes the connection before the command returns, also one that leaves the patterns as they are.
func checkSessionsEndWithRights(w team.GrantWorld) {
	p := grantNew(w, "worker", "--preset", "write-bucket:a", "--allow-responses", "5/1m", "--allow-subscribe", "jobs", "--allow-subscribe", "q",
		"--allow-subscribe", "_INBOX.>")
	for _, change := range [][]string{
		{"--allow-responses", "1/1m"}, {"--allow-responses", "1/1s"}, {"--preset", "read-bucket:a"}, {"--private-inbox"}, {"--allow-subscribe", "jobs q"},
	} {
		nc := enterShop(w, p)
		grant := append([]string{"account", "grant", "shop", "worker"}, change...)
		team.MustSucceed(w.T, team.RetryCommand(func() cluster.Result { return w.CLI(grant...) }))
		if nc.Flush() == nil {
			w.T.Errorf("a connection keeps its rights after %q", change)
		}
		nc = enterShop(w, p)
		team.MustSucceed(w.T, team.RetryCommand(func() cluster.Result { return w.CLI(grant...) }))
		if err := nc.Flush(); err != nil {
			w.T.Errorf("repeating %q closes a connection: %v", change, err)
		}
	}
}

func checkPresetsInWords(w team.GrantWorld) {
	const exposed = "default inbox (can read everybody's replies)"
	p := w.AddUser("reader")
	w.Want(0, "account grant shop reader --preset read-bucket:carts --preset call:prices --allow-subscribe _INBOX.>",
		"preset read-bucket:carts call:prices", exposed)
	for _, command := range []string{"account show shop", "user show reader", "acl explain reader", "audit list --action account.grant"} {
		w.Want(0, command, "preset read-bucket:carts", exposed)
	}
	w.Want(1, "acl can-i reader publish $JS.API.STREAM.DELETE.KV_carts --account shop")
	w.Want(0, "account grant shop reader --private-inbox", "must set the inbox prefix _INBOX.reader")
	w.Want(1, "account grant shop reader --allow-subscribe _INBOX.other.>", "reads the inboxes of others")
	w.Want(0, "account grant shop reader --deny-publish $JS.FC.>", "WARNING", "read-bucket:carts needs")

	home := w.T.TempDir()
	settings := map[string]string{"UNIBUS_IDENTITY": p.SeedFile(w.T), "XDG_CONFIG_HOME": home}
	team.MustSucceed(w.T, w.CLIEnvironment(settings, nil, "account", "context", "shop"))
	wantInboxInContext(w, filepath.Join(home, "nats", "context", "unibus-shop.json"), "_INBOX.reader")
}

func wantInboxInContext(w team.GrantWorld, file, inbox string) {
	w.T.Helper()
	if text, err := os.ReadFile(file); err != nil || !strings.Contains(string(text), `"`+inbox+`"`) {
		w.T.Errorf("the context lacks the inbox %s: %s, %v", inbox, text, err)
	}
}

func checkExtendedRightsInFile(w team.GrantWorld) {
	p := grantNew(w, "billing", "--preset", "publish:orders.>")
	file := w.WriteFile(`version: 3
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
	w.Want(0, "apply --yes "+file, "preset write-bucket:home-billing", "preset publish:orders.>", "2 responses within 30s to any subject")
	wantPublishing(w, p, "$KV.home-billing.key", "orders.new")
	w.Want(0, "apply --check "+file)
	w.Want(1, "apply --check "+w.WriteFile("version: 3\ntests: {billing: cannot subscribe bills.new in shop}"), "in queue group workers")
	exported := w.Want(0, "access export", "write-bucket:home-billing", "responses: 2/30s", "private_inbox: true", "bills.> workers")
	w.Want(0, "apply --check --prune "+w.WriteFile(exported))
}

func checkHandleInGroup(w team.GrantWorld) {
	ann, ben := w.AddMember("ann"), w.AddMember("ben")
	giveGroup(w, `{presets: ["write-bucket:{handle}", serve:prices], private_inbox: true, responses: 1/2m, publish: {allow: ["status.{handle}"]}}`)
	wantPublishing(w, ann, "status.ann", "status.ben")
	wantPublishing(w, ben, "$KV.ben.key", "$KV.ann.key")
	w.Want(0, "account grant shop ben --preset read-bucket:{handle}", "loses it with the group")
	wantPublishing(w, ben, "status.ben", "$KV.ben.key")
	w.Want(0, "user show ben", "preset read-bucket:ben", "1 response", "private inbox _INBOX.ben", "limited")
	w.Want(0, "apply --check --prune "+w.WriteFile(w.Want(0, "access export", "status.{handle}")))
}

func checkHandleInInvite(w team.GrantWorld) {
	var made struct{ Join string }
	out := w.Want(0, "invite create --json --uses 2 --handles edge-* --account shop --default --preset publish:load.{handle} --private-inbox")
	team.NoError(w.T, json.Unmarshal([]byte(out), &made))
	host := &team.Newcomer{World: w.World, Home: w.T.TempDir(), Line: strings.Fields(made.Join)[1:]}
	host.Join(w.T, 0, "is now connected", "--handle", "edge-1")
	wantInboxInContext(w, filepath.Join(host.Home, ".config", "nats", "context", "unibus-edge-1.json"), "_INBOX.edge-1")
	w.Want(0, "acl can-i edge-1 publish load.edge-1")
	w.Want(1, "acl can-i edge-1 publish load.edge-2")
	exported := w.Want(0, "access export", "publish:load.{handle}")
	if strings.Contains(exported, "load.edge-1") {
		w.T.Errorf("the export does not leave the host to its invite:\n%s", exported)
	}
}

func checkExtendedRightsOutlastRestore(w team.GrantWorld) {
	grantNew(w, "kept", "--preset", "publish:orders.new", "--private-inbox", "--allow-responses", "3/1m", "--allow-subscribe", "jobs q")
	next := team.NewPerson(w.T, "kept")
	w.Want(0, "user rotate kept --yes --sign-pub "+next.Key().NKey())
	before := w.Want(0, "access export")
	dir := w.T.TempDir()
	key, backup := filepath.Join(dir, "key"), filepath.Join(dir, "backup")
	w.Want(0, "backup key --out "+key)
	w.Want(0, "--direct backup create --out "+backup+" --recipients-file "+key+".pub")
	for _, i := range w.Nodes() {
		w.Kill(i)
		team.NoError(w.T, os.RemoveAll(filepath.Join(w.NodeDir(i), "state")))
	}
	for _, i := range w.Nodes() {
		w.StartNode(i)
	}
	w.WaitHealthy(2 * time.Minute)
	w.Want(0, "--direct restore "+backup+" --revoked none --yes --age-identity "+key)
	w.WaitForRights(team.KeyOfPerson(next), "orders.new")
	w.Want(0, "user show kept", "preset publish:orders.new", `"jobs q"`, "3 responses within 1m", "private inbox _INBOX.kept")
	w.Want(0, "apply --check "+w.WriteFile(before))
}
