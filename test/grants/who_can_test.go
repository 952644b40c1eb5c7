package grants

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// acl who-can never says no to something that works, or yes to something that fails. If the caller can read the stream
// settings, it has a definite answer for full, read-only, preset and absent grants.
func TestWhoCan(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.GrantWorld{T: t, World: team.Start(t, cluster.Options{
		Accounts: []string{"shop", "stats leaves=on", "bank"}, Long: true,
		Shares: []string{"from=shop to=stats subjects=feed.>", "from=shop to=bank consumer=JOBS/worker"},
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
	} {
		resetStreams(w, owner)
		t.Run(c.name, func(t *testing.T) { c.check(team.GrantWorld{World: w.In(t), T: t}, owner) })
	}
}

// askWhoCan returns the answers by kind and name, such as "user ann".
func askWhoCan(w team.GrantWorld, caller *team.Person, question string) map[string]string {
	w.T.Helper()
	out := team.MustSucceed(w.T, runAsPerson(w, caller, "acl who-can --json --account shop "+question))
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
			"user dana": "yes", "group dev": "yes", "account stats": "yes",
			"group staff": "", "leaf store7": "", "user paused": "", "account bank": "", invite: "", personal: "yes",
		},
		"read orders.eu.card": {"account stats": ""},
		"delete jobs.a":       {"account bank": "yes", "account stats": ""},
		"delete jobs.b":       {"account bank": ""},
		"write --stream JOBS": {invite: "yes", personal: ""},
		"write jobs.edge-1":   {invite: "possibly"},
		"write jobs.web-1":    {invite: ""},
	} {
		got := askWhoCan(w, w.Admin, question)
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
	w.Want(0, "token create watcher --account shop --allow-subscribe orders.>", "Publish: everything", deletes, "--deny-publish '>'")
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

var samplePresets = strings.Fields(`publish:orders.> publish:pay.salary publish:jobs.* consume:ORDERS/new consume:PAY/export consume:JOBS/worker
	consume:PAY/absent read-bucket:carts write-bucket:carts write-objects:absent serve:chat serve:feed call:chat read-stream:COPY read-stream:JOBS`)

// randomGrantFlags returns flags for account grant, and whether they use only presets.
func randomGrantFlags(random *rand.Rand) (flags []string, isPreset bool) {
	add := func(flag string, count int, values ...string) {
		for range count {
			flags = append(flags, flag, values[random.IntN(len(values))])
		}
	}
	if random.IntN(4) == 0 {
		add("--preset", 1+random.IntN(3), samplePresets...)
		if random.IntN(3) > 0 {
			flags = append(flags, "--private-inbox")
		}
		return flags, true
	}
	data := strings.Fields("orders.> orders.* orders.eu.card pay.* pay.salary jobs.a feed.> copy.* chat.hi $KV.carts.ann $KV.>")
	publish := append(strings.Fields(`> $JS.> $JS.API.> $JS.ACK.> $JS.API.STREAM.> $JS.API.CONSUMER.> $JS.API.STREAM.*.PAY $JS.API.STREAM.CREATE.*
		$JS.API.STREAM.DELETE.* $JS.API.STREAM.DELETE.COPY $JS.API.STREAM.PURGE.* $JS.API.STREAM.UPDATE.ORDERS $JS.API.STREAM.MSG.>
		$JS.API.STREAM.MSG.GET.COPY $JS.API.STREAM.MSG.DELETE.* $JS.API.DIRECT.GET.* $JS.API.DIRECT.GET.KV_carts.$KV.carts.ann
		$JS.API.CONSUMER.CREATE.ORDERS.> $JS.API.CONSUMER.CREATE.PAY.*.pay.bonus $JS.API.CONSUMER.MSG.NEXT.>`), data...)
	subscribe := slices.Concat(data, []string{"deliver.bonus", "jobs.* workers"})
	add("--allow-publish", random.IntN(5), publish...)
	add("--deny-publish", random.IntN(3), publish...)
	add("--allow-subscribe", random.IntN(3), subscribe...)
	add("--deny-subscribe", random.IntN(2), append(subscribe, "_INBOX.>", ">")...)
	switch random.IntN(6) {
	case 0:
		add("--allow-subscribe", 1, "_INBOX.>", ">", "*.*")
	case 1:
		add("--preset", random.IntN(2), samplePresets...)
	default:
		flags = append(flags, "--private-inbox")
	}
	return flags, false
}

func checkRandomGrants(w team.GrantWorld, owner jetstream.JetStream) {
	type candidate struct {
		flags      []string
		isDefinite bool
		works      map[string]bool
	}
	w.WaitForRights(team.KeyOfPerson(w.AddUser("outsider")), "refused")
	users := map[string]candidate{"outsider": {isDefinite: true}}
	try := func(flags []string, isDefinite bool) {
		name := fmt.Sprint("user-", len(users))
		w.T.Logf("%s: %q", name, flags)
		users[name] = candidate{flags, isDefinite, probeUser(w, owner, grantNew(w, name, flags...))}
	}
	try([]string{"--full"}, true)
	try([]string{"--read-only"}, true)
	try([]string{"--read-only", "--preset", "read-bucket:carts"}, true)
	try([]string{"--read-only", "--allow-subscribe", "chat.>", "--deny-publish", "$JS.API.STREAM.MSG.GET.JOBS"}, true)
	try([]string{"--subscribe-only"}, false)
	try([]string{"--preset", "call:chat"}, true)
	for _, preset := range samplePresets {
		try([]string{"--preset", preset, "--private-inbox"}, true)
	}
	count := 40
	if cluster.Full {
		count = 150
	}
	random := rand.New(rand.NewPCG(tier.Seed(w.T), 0))
	for range count {
		try(randomGrantFlags(random))
	}
	resetStreams(w, owner)

	var questions []string
	for _, s := range samples {
		for _, target := range s.targets() {
			questions = append(questions, "read "+target, "write "+target, "delete "+target)
		}
	}
	questions = slices.Compact(slices.Sorted(slices.Values(questions)))
	informed := grantNew(w, "informed", "--private-inbox", // as the manual advises
		"--allow-publish", "$JS.API.STREAM.NAMES", "--allow-publish", "$JS.API.STREAM.INFO.*", "--allow-publish", "$JS.API.CONSUMER.LIST.*")
	blind := w.AddUser("blind")
	for _, caller := range []*team.Person{informed, blind} {
		w.Want(0, "user set --role auditor --yes "+caller.Name)
		counts := map[string]int{}
		for _, question := range questions {
			answers := askWhoCan(w, caller, question)
			for name, u := range users {
				answer, works := cmp.Or(answers["user "+name], "no"), u.works[question]
				counts[answer]++
				isWrong := map[string]bool{"yes": !works, "no": works, "possibly": u.isDefinite && caller == informed}[answer]
				if isWrong {
					w.T.Errorf("%s asks who can %s: %s for %s %q, but works is %t", caller.Name, question, answer, name, u.flags, works)
				}
			}
		}
		w.T.Logf("%s: %d users, %d questions: %v", caller.Name, len(users), len(questions), counts)
	}
}
