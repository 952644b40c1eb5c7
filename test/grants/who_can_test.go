package grants

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// acl who-can, acl can-i and the tests of an access file never say no to something that works, or yes to something that
// fails. That includes access through shares and a site. If the caller can read the stream settings, they have a definite
// answer for full, read-only, preset and absent grants.
func TestWhoCan(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.GrantWorld{T: t, World: team.Start(t, cluster.Options{
		Accounts: []string{"shop", "stats leaves=on", "bank", "edge leaves=on"}, Long: true,
		Shares: []string{
			"from=shop to=stats subjects=feed.>", "from=shop to=bank consumer=JOBS/worker",
			"from=shop to=bank subjects=orders.eu.* as=shop.orders.eu.*", "from=shop to=bank service=jobs.* as=shop.jobs.*",
		},
	})}
	w.WriteAdminSeed(w.Admin)
	w.SetUpGroups()
	w.Want(0, "account grant shop "+w.Admin.Name)
	owner, err := jetstream.New(enterShop(w, w.Admin))
	team.NoError(t, err)
	for _, c := range []struct {
		name  string
		check func(team.GrantWorld, jetstream.JetStream)
	}{
		{"kinds of access", checkKindsOfAccess},
		{"one user", checkQuestionsAboutOneUser},
		{"earlier settings", checkMessagesFromEarlierSettings},
		{"random grants", checkRandomGrants},
		{"a site", checkGrantsBesideASite},
	} {
		resetStreams(w, owner)
		t.Run(c.name, func(t *testing.T) { c.check(team.GrantWorld{World: w.In(t), T: t}, owner) })
	}
}

// askWhoCan returns the answers by kind and name, such as "user ann".
func askWhoCan(w team.GrantWorld, caller *team.Person, account, question string) map[string]string {
	w.T.Helper()
	out := team.MustSucceed(w.T, runAsPerson(w, caller, "acl who-can --json --account "+account+" "+question))
	var result struct {
		Who []struct{ Kind, Name, Answer string }
	}
	team.NoError(w.T, json.Unmarshal([]byte(out), &result))
	answers := map[string]string{}
	for _, h := range result.Who {
		answers[h.Kind+" "+h.Name] = h.Answer
	}
	return answers
}

func runAsPerson(w team.GrantWorld, p *team.Person, line string) cluster.Result {
	return w.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": p.SeedFile(w.T)}, nil, strings.Fields(line)...)
}

func checkKindsOfAccess(w team.GrantWorld, _ jetstream.JetStream) {
	w.AddMember("dana")
	grantNew(w, "paused")
	w.Want(0, "user suspend paused --yes")
	w.Want(0, "token create store7 --account stats --leaf --out "+filepath.Join(w.T.TempDir(), "site"))
	var made struct{ Invite struct{ ID string } }
	out := w.Want(0, "invite create --json --uses 2 --handles edge-* --account shop --preset publish:jobs.{handle} --private-inbox")
	team.NoError(w.T, json.Unmarshal([]byte(out), &made))
	invite := "invite " + made.Invite.ID
	team.NoError(w.T, json.Unmarshal([]byte(w.Want(0, "invite create colleague --json --account shop --read-only")), &made))
	personal := "invite " + made.Invite.ID
	for question, want := range map[string]map[string]string{
		"read orders.new": {
			"user dana": "yes", "group dev": "yes", "account stats": "yes", "leaf store7": "yes",
			"group staff": "", "user paused": "", "account bank": "", invite: "", personal: "yes",
		},
		"read orders.eu.card": {"account stats": "", "leaf store7": ""},
		"delete jobs.a":       {"account bank": "yes", "account stats": ""},
		"delete jobs.b":       {"account bank": ""},
		"write --stream JOBS": {invite: "yes", personal: ""},
		"write jobs.edge-1":   {invite: "possibly"},
		"write jobs.web-1":    {invite: ""},
	} {
		got := askWhoCan(w, w.Admin, "shop", question)
		for who := range want {
			if got[who] != want[who] {
				w.T.Errorf("%s: want %q for %s, got %v", question, want[who], who, got)
			}
		}
	}
	w.Want(0, "acl who-can read orders.new --account shop", "active again: paused", "subscribing to feed.new, through a share")
	w.Want(0, "acl who-can read orders.new --account shop --direct", "can't read all stream settings", "dana")
	w.Want(0, "acl who-can write feed.new --account stats", "anyone at its site", "publishing to feed.new, through a share")
	w.Want(1, "acl who-can read --stream TYPO --account shop", "has no stream TYPO")
	w.Want(1, "acl who-can read orders.new --account typo", "no account typo")
	w.Want(2, "acl who-can read orders.new", "--account")
}

func checkQuestionsAboutOneUser(w team.GrantWorld, _ jetstream.JetStream) {
	exporter := grantNew(w, "exporter", "--preset", "consume:PAY/export", "--private-inbox")
	w.Want(0, "acl can-i exporter read pay.salary", "yes: account shop: by consuming from PAY/export")
	w.Want(1, "acl can-i exporter read pay.bonus", "no: ")
	w.Want(1, "acl can-i exporter delete --stream PAY --json", `"answer": "no"`)
	w.Want(1, "acl can-i exporter subscribe pay.salary --account shop", "acl can-i exporter read pay.salary --account shop")
	if r := runAsPerson(w, exporter, "acl can-i exporter read pay.salary"); r.Code != 3 || !strings.HasPrefix(r.Stdout, "possibly: ") {
		w.T.Errorf("a caller who can't list consumers: %+v", r)
	}
	if r := runAsPerson(w, exporter, "acl who-can read pay.salary"); r.Code != 1 || r.Stdout != "" {
		w.T.Errorf("a member gets a partial list: %+v", r)
	}

	apply := func(tests string) string {
		return "apply --check " + w.WriteFile("version: 3\ntests: {exporter: ["+tests+"]}")
	}
	w.Want(0, apply("can read pay.salary in shop, cannot read pay.bonus in shop, cannot write pay.> in shop, cannot delete stream PAY in shop"))
	w.Want(0, apply("cannot subscribe pay.salary in shop"), "cannot read pay.salary in shop")
	w.Want(1, apply("cannot read pay.salary in shop"), "by consuming from PAY/export")
	w.Want(1, apply("can delete stream PAY in shop"), "fails")
	w.Want(1, apply("cannot read stream TYPO in shop"), "has no stream TYPO")
	w.Want(1, apply("cannot read pay.bonus in shop")+" --direct", "possibly")
	w.Want(1, "apply --check "+w.WriteFile("version: 3\naccounts: {shop: {users: {exporter: full}}}\ntests: {exporter: cannot delete stream PAY in shop}"),
		"by deleting stream PAY")

	const deletes = "purge and delete all streams"
	w.Want(0, "token create watcher --account shop --full --allow-subscribe orders.>", "Publish: everything", deletes)
	w.Want(1, "acl can-i watcher publish orders.new", "only about rooms")
	for _, command := range []string{"user show watcher", "acl explain watcher", "account show shop"} {
		w.Want(0, command+" --json", "effective_permissions", deletes)
		if piped := w.Want(0, command); strings.Contains(piped, deletes) {
			w.T.Errorf("the piped output of %s has changed: %s", command, piped)
		}
	}
	w.Want(0, "acl can-i watcher delete --stream ORDERS")
	w.Want(0, "account grant shop watcher --deny-publish >", "Publish: nothing")
	w.Want(1, "acl can-i watcher delete --stream ORDERS")
}

// A stream keeps its messages when their subject is removed from its settings.
func checkMessagesFromEarlierSettings(w team.GrantWorld, owner jetstream.JetStream) {
	grantNew(w, "archivist", "--read-only")
	_, err := owner.Publish(w.T.Context(), "jobs.b", nil)
	team.NoError(w.T, err)
	team.EditStream(w.T, owner.Conn(), "JOBS", func(c *jetstream.StreamConfig) { c.Subjects = []string{"jobs.a"} })
	w.Want(0, "acl can-i archivist read jobs.b", "stream JOBS")
	w.Want(1, "acl can-i archivist read jobs.c")
}
