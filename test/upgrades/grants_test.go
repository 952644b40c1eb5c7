package upgrades

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// formerGrants has the flags of each kind of grant that rc.8 could make, by username. Today, many of them would give less, or be rejected.
var formerGrants = map[string]string{
	"no-flags":        "",
	"full":            "--full",
	"read-only":       "--read-only",
	"subscribe-only":  "--subscribe-only",
	"publisher":       "--preset publish:orders.>",
	"private":         "--preset publish:orders.> --private-inbox",
	"consumer":        "--preset consume:ORDERS/billing",
	"bucket":          "--preset read-bucket:carts --preset write-objects:files",
	"server":          "--preset serve:prices/orders.new",
	"caller":          "--preset call:prices/orders.new",
	"stream-reader":   "--preset read-stream:ORDERS",
	"both-directions": "--allow-publish orders.> --allow-subscribe payments.> --allow-responses 1/2m",
	"only-publish":    "--allow-publish orders.>",
	"only-subscribe":  "--allow-subscribe payments.>",
	"only-deny":       "--deny-publish payments.> --deny-subscribe orders.>",
	"only-limit":      "--max-connections 20",
	"only-expiry":     "--expires 20d",
	"temporary":       "--preset publish:payments.> --expires 20d",
}

// formerInvites has the flags of invites that rc.8 stores, and that are redeemed only after the upgrade.
var formerInvites = map[string]string{
	"invited-publisher":  "--preset publish:orders.>",
	"invited-subscriber": "--subscribe-only",
	"invited-one-way":    "--allow-subscribe payments.>",
}

// An upgrade from rc.8 changes nobody's access, whatever kind of grant they have. Real clients can do exactly the same in every mix of
// releases, and who-can gives the same answers. So they do after the admin has applied the old access file, renewed the
// grants and created more tokens. Stored invites give what they gave before.
func TestUpgradeKeepsEveryGrant(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	now := cluster.Binaries(t)
	options := cluster.Options{Bin: cluster.Released(t, cluster.Release12b), Long: true, Accounts: []string{"shop"}}
	w := grantsWorld{GrantWorld: team.GrantWorld{World: startWithAdmin(t, options), T: t}, logins: map[string][]nats.Option{}}
	w.addGrants()
	w.addStreams()
	w.addGroupMember()
	reader := w.addRoomReader()
	invites := w.addInvites()

	oldFile := w.WriteFile(w.Want(0, "access export"))
	abilities, answers := w.abilities(1), w.whoCan()
	if kinds := slices.Compact(slices.Sorted(maps.Values(abilities))); len(kinds) < 10 {
		t.Fatalf("the probes tell only %d kinds of grant apart: %q", len(kinds), abilities)
	}
	wantSame := func(when string, node int) {
		t.Helper()
		wantEqualValues(t, when, w.abilities(node), abilities)
		wantEqualValues(t, when, w.whoCan(), answers)
		if !w.canJoinRoomQueue(node, reader) {
			t.Errorf("%s: the room's reader can't join a queue group", when)
		}
	}

	w.Bin = now
	team.NoError(t, w.Prepare(t.Context()))
	restartNodes(w.World, new(atomic.Int64), 1)
	wantSame("on the first upgraded node", 1)
	wantSame("beside the first upgraded node", 2)
	restartNodes(w.World, new(atomic.Int64), 2, 3)
	mustRun(w.World, "cluster", "rollout", "finish", "--yes")
	wantSame("after the upgrade", 3)

	w.Want(0, "apply "+oldFile+" --prune=1 --check")
	w.Want(0, "apply "+oldFile+" --prune=1 --yes")
	w.Want(0, "apply "+w.WriteFile(w.Want(0, "access export"))+" --prune=1 --check")
	wantSame("after applying the old access file", 1)

	for _, name := range []string{"only-expiry", "temporary"} {
		w.Want(0, "account grant shop "+name+" --expires 40d")
	}
	for name := range formerGrants {
		w.logins[name] = []nats.Option{nats.Token(strings.TrimSpace(w.Want(0, "token create "+name+" --account shop --name second")))}
	}
	wantEqualValues(t, "with renewed grants and new tokens", w.abilities(2), abilities)

	for name, token := range invites {
		late := w.redeem(token, name+"-late")
		if got := w.probe(3, late); got != abilities[name] {
			t.Errorf("the invite for %s gives %q after the upgrade, and gave %q before", name, got, abilities[name])
		}
	}
}

type grantsWorld struct {
	team.GrantWorld
	logins map[string][]nats.Option // by username
}

func accountLogin(p *team.Person) []nats.Option {
	return []nats.Option{team.KeyOfPerson(p), nats.Token("APP_shop")}
}

// addGrants gives each entry of formerGrants to a machine user, who logs in with a token.
func (w grantsWorld) addGrants() {
	w.T.Helper()
	for name, flags := range formerGrants {
		w.Want(0, "user add --machine --handle "+name+" --sign-pub "+team.NewPerson(w.T, name).Key().NKey())
		w.Want(0, "account grant shop "+name+" --yes "+flags)
		w.logins[name] = []nats.Option{nats.Token(strings.TrimSpace(w.Want(0, "token create "+name+" --account shop")))}
	}
}

// addStreams creates the streams that whoCan asks about. It lets the admin read their settings, because who-can would otherwise
// depend on cached statistics.
func (w grantsWorld) addStreams() {
	w.T.Helper()
	w.Want(0, "account grant shop admin --read-only")
	nc := w.connect(1, w.logins["full"])
	defer nc.Close()

	js, err := jetstream.New(nc)
	team.NoError(w.T, err)
	for name, subject := range map[string]string{"ORDERS": "orders.>", "KV_carts": "$KV.carts.>"} {
		_, err := js.CreateStream(w.T.Context(), jetstream.StreamConfig{Name: name, Subjects: []string{subject}, Replicas: 3})
		team.NoError(w.T, err)
	}
}

// addGroupMember adds a user whose only access is the preset of a single sign-on group. The release's own apply stores that preset.
func (w grantsWorld) addGroupMember() {
	w.T.Helper()
	w.SetUpGroups()
	sso, _ := access.SSO(w.CurrentView().State())
	file := fmt.Sprintf("version: 3\nsso: {issuer: %q, client: unibus, groups: {dev: {}}}\n"+
		"accounts: {shop: {groups: {dev: {presets: ['publish:orders.>']}}}}\n", sso.Issuer)
	w.Want(0, "apply "+w.WriteFile(file)+" --yes")
	w.logins["in-group"] = accountLogin(w.AddMember("in-group"))
}

func (w grantsWorld) addRoomReader() *team.Person {
	w.T.Helper()
	reader := addUser(w.World, "room-reader")
	w.Want(0, "room create jobs")
	w.Want(0, "room add jobs room-reader --role reader")
	return reader
}

// addInvites stores two invites for each entry of formerInvites, and redeems one. It returns the other's token, by the entry's name.
func (w grantsWorld) addInvites() map[string]string {
	w.T.Helper()
	create := func(flags string) string {
		var created struct{ Invite bus.InviteCreated }
		team.NoError(w.T, json.Unmarshal([]byte(w.Want(0, "invite create --account shop --yes --json "+flags)), &created))
		return created.Invite.Token
	}

	tokens := map[string]string{}
	for name, flags := range formerInvites {
		w.logins[name] = w.redeem(create(flags), name)
		tokens[name] = create(flags)
	}
	return tokens
}

func (w grantsWorld) redeem(token, name string) []nats.Option {
	w.T.Helper()
	p := team.NewPerson(w.T, name)
	w.Must(w.Store.RedeemInvite(w.T.Context(), token, p.Key(), bus.Handle(name)))
	return accountLogin(p)
}

// abilities returns what each user's client can do on a node.
func (w grantsWorld) abilities(node int) map[string]string {
	w.T.Helper()
	all := map[string]string{}
	for name, login := range w.logins {
		all[name] = w.probe(node, login)
	}
	return all
}

// probe connects a client, and lists the publishes and subscriptions that the server allows it.
func (w grantsWorld) probe(node int, login []nats.Option) string {
	w.T.Helper()
	nc := w.connect(node, login)
	defer nc.Close()

	var allowed []string
	for _, subject := range []string{
		"orders.new", "payments.new", "$JS.API.STREAM.DELETE.OTHER", "$JS.API.STREAM.MSG.GET.ORDERS", "$JS.API.STREAM.INFO.KV_carts",
		"$JS.API.CONSUMER.MSG.NEXT.ORDERS.billing", "$O.files.C.chunk", "$SRV.PING",
	} {
		if w.isAllowed(nc, subject, nc.Publish(subject, nil)) {
			allowed = append(allowed, "publish "+subject)
		}
	}
	for _, s := range []struct{ subject, queue string }{
		{"orders.new", ""}, {"payments.new", ""}, {"_INBOX.random.*", ""}, {"_INBOX.>", ""}, {"jobs.new", "workers"}, {"payments.old", "workers"},
	} {
		if _, err := nc.QueueSubscribeSync(s.subject, s.queue); w.isAllowed(nc, s.subject, err) {
			allowed = append(allowed, strings.TrimSpace("subscribe "+s.subject+" "+s.queue))
		}
	}
	return strings.Join(allowed, ", ")
}

func (w grantsWorld) canJoinRoomQueue(node int, reader *team.Person) bool {
	w.T.Helper()
	nc := w.connect(node, []nats.Option{team.KeyOfPerson(reader)})
	defer nc.Close()

	subject := protocol.RoomSubject("jobs", w.Admin.Key(), "new")
	_, err := nc.QueueSubscribeSync(subject, "workers")
	return w.isAllowed(nc, subject, err)
}

func (w grantsWorld) connect(node int, login []nats.Option) (nc *nats.Conn) {
	w.T.Helper()
	quiet := nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})
	cluster.WaitFor(w.T, cluster.Patience, "a login on "+w.Node(node), func() (err error) {
		nc, err = w.Dial(node, slices.Concat(login, []nats.Option{nats.NoReconnect(), quiet})...)
		return err
	})
	return nc
}

// isAllowed reports whether the server has accepted the last operation on nc, which used subject and returned err.
func (w grantsWorld) isAllowed(nc *nats.Conn, subject string, err error) bool {
	w.T.Helper()
	team.NoError(w.T, errors.Join(err, nc.Flush()))
	return !strings.Contains(fmt.Sprint(nc.LastError()), fmt.Sprintf("%q", subject))
}

// whoCan returns the answers of `acl who-can`, by question. It leaves out the explanations, whose wording may change.
func (w grantsWorld) whoCan() map[string]string {
	w.T.Helper()
	answers := map[string]string{}
	for _, question := range []string{
		"read orders.new", "read payments.new", "read _INBOX.random.reply", "write orders.new", "write payments.new",
		"read --stream ORDERS", "read --stream KV_carts", "delete --stream ORDERS",
	} {
		var result struct {
			Who []struct{ Kind, Name, Answer string }
		}
		team.NoError(w.T, json.Unmarshal([]byte(w.Want(0, "acl who-can --account shop --json "+question)), &result))
		if len(result.Who) == 0 {
			w.T.Fatalf("nobody can %s", question)
		}
		answers[question] = fmt.Sprint(result.Who)
	}
	return answers
}

func wantEqualValues(t *testing.T, when string, got, want map[string]string) {
	t.Helper()
	for key := range want {
		if got[key] != want[key] {
			t.Errorf("%s, %s:\n got %s\nwant %s", when, key, got[key], want[key])
		}
	}
}
