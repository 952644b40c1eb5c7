package grants

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// This file compares the answers of who-can, can-i and file tests with what users with random grants can really do.

var samplePresets = strings.Fields(`publish:orders.> publish:pay.salary publish:jobs.* consume:ORDERS/new consume:PAY/export consume:JOBS/worker
	consume:PAY/absent read-bucket:carts write-bucket:carts write-objects:absent serve:chat serve:feed call:chat read-stream:COPY read-stream:JOBS`)

// flagPicker builds the flags of account grant from random values.
type flagPicker struct {
	random *rand.Rand
	flags  []string
}

func (p *flagPicker) add(flag string, count int, values ...string) {
	for range count {
		p.flags = append(p.flags, flag, values[p.random.IntN(len(values))])
	}
}

// randomGrantFlags returns flags for account grant, and whether they use only presets. It may also use the publish
// patterns in extra.
func randomGrantFlags(random *rand.Rand, extra ...string) (flags []string, isPreset bool) {
	p := flagPicker{random: random}
	if random.IntN(4) == 0 {
		p.add("--preset", 1+random.IntN(3), samplePresets...)
		if random.IntN(3) == 0 {
			p.flags = append(p.flags, "--allow-subscribe", "_INBOX.>")
		}
		return p.flags, true
	}

	data := strings.Fields("orders.> orders.* orders.eu.card pay.* pay.salary jobs.a feed.> copy.* chat.hi $KV.carts.ann $KV.>")
	publish := slices.Concat(strings.Fields(`> $JS.> $JS.API.> $JS.ACK.> $JS.API.STREAM.> $JS.API.CONSUMER.> $JS.API.STREAM.*.PAY $JS.API.STREAM.CREATE.*
		$JS.API.STREAM.DELETE.* $JS.API.STREAM.DELETE.COPY $JS.API.STREAM.PURGE.* $JS.API.STREAM.UPDATE.ORDERS $JS.API.STREAM.MSG.>
		$JS.API.STREAM.MSG.GET.COPY $JS.API.STREAM.MSG.DELETE.* $JS.API.DIRECT.GET.* $JS.API.DIRECT.GET.KV_carts.$KV.carts.ann
		$JS.API.CONSUMER.CREATE.ORDERS.> $JS.API.CONSUMER.CREATE.PAY.*.pay.bonus $JS.API.CONSUMER.MSG.NEXT.>
		$JS.ACK.PAY.> $JS.ACK.JOBS.> $JS.ACK.*.*.PAY.>`), data, extra)
	subscribe := slices.Concat(data, []string{"deliver.bonus", "jobs.* workers"})
	p.add("--allow-publish", random.IntN(5), publish...)
	p.add("--deny-publish", random.IntN(3), publish...)
	p.add("--allow-subscribe", random.IntN(3), subscribe...)
	p.add("--deny-subscribe", random.IntN(2), append(subscribe, "_INBOX.>", ">")...)

	switch random.IntN(6) {
	case 0:
		p.add("--allow-subscribe", 1, "_INBOX.>", ">", "*.*")
	case 1:
		p.add("--preset", random.IntN(2), samplePresets...)
	default:
		p.flags = append(p.flags, "--private-inbox")
	}
	return p.flags, false
}

// randomImporterFlags returns flags for account grant in an account that imports from shop.
func randomImporterFlags(random *rand.Rand) []string {
	p := flagPicker{random: random, flags: []string{"--private-inbox"}}
	publish := strings.Fields("shop.> shop.jobs.a jobs.a $JS.> $JS.shop.API.> $JS.ACK.> $JS.API.>")
	subscribe := strings.Fields("shop.> shop.orders.eu.card shop.orders.eu.cash orders.> feed.> feed.old")
	p.add("--allow-publish", 1+random.IntN(3), publish...)
	p.add("--deny-publish", random.IntN(2), publish...)
	p.add("--allow-subscribe", random.IntN(3), subscribe...)
	p.add("--deny-subscribe", random.IntN(2), subscribe...)
	return p.flags
}

// candidate is a user whose real access is known.
type candidate struct {
	flags      []string
	isDefinite bool            // the answer must not be "possibly" if the caller can read the stream settings
	works      map[string]bool // by question
}

// candidates are users by name.
type candidates map[string]candidate

// add gives a new user a grant for account, and tries what they can do with probe.
func (c candidates) add(w team.GrantWorld, account string, flags []string, isDefinite bool, probe func(*team.Person) map[string]bool) candidate {
	name := fmt.Sprint(account, "-", len(c))
	w.T.Logf("%s: %q", name, flags)
	person := w.AddUser(name)
	grant := append([]string{"account", "grant", account, name, "--full"}, flags...)
	team.MustSucceed(w.T, team.RetryCommand(func() cluster.Result { return w.CLI(grant...) }))
	c[name] = candidate{flags, isDefinite, probe(person)}
	return c[name]
}

// wantWorks fails the test unless the probe has found a route that the grant was written to have.
func (c candidate) wantWorks(w team.GrantWorld, question string) {
	w.T.Helper()
	if !c.works[question] {
		w.T.Errorf("a user with %q can't %s", c.flags, question)
	}
}

// scaled returns the number of random grants for the size of the run.
func scaled(count int) int {
	if cluster.Full {
		return 4 * count
	}
	return count
}

func checkRandomGrants(w team.GrantWorld, owner jetstream.JetStream) {
	w.WaitForRights(team.KeyOfPerson(w.AddUser("outsider")), "refused")
	users := candidates{"outsider": {isDefinite: true}}
	try := func(flags []string, isDefinite bool) candidate {
		return users.add(w, "shop", flags, isDefinite, func(p *team.Person) map[string]bool { return probeUser(w, "shop", owner, nil /* site */, p) })
	}

	try(nil, true)
	try([]string{"--read-only"}, true)
	try([]string{"--read-only", "--preset", "read-bucket:carts"}, true)
	try([]string{"--read-only", "--allow-subscribe", "chat.>", "--deny-publish", "$JS.API.STREAM.MSG.GET.JOBS"}, true)
	try([]string{"--subscribe-only"}, false)
	try([]string{"--preset", "call:chat", "--allow-subscribe", "_INBOX.>"}, true)
	for _, preset := range samplePresets {
		try([]string{"--preset", preset, "--private-inbox"}, true)
	}

	// Handwritten grants that reach other streams through ack subjects.
	for _, c := range []struct{ flags, question string }{
		{"--allow-publish $JS.API.CONSUMER.MSG.NEXT.ORDERS.new --allow-publish $JS.ACK.> --private-inbox", "read pay.salary"},
		{"--allow-publish $JS.ACK.> --deny-publish $JS.ACK.PAY.> --private-inbox", "read pay.salary"},
		{"--allow-publish $JS.ACK.> --deny-publish $JS.ACK.JOBS.> --deny-subscribe >", "delete jobs.a"},
	} {
		try(strings.Fields(c.flags), false).wantWorks(w, c.question)
	}

	random := rand.New(rand.NewPCG(tier.Seed(w.T), 0))
	for range scaled(35) {
		try(randomGrantFlags(random))
	}
	addImporters(w, owner, users, random)

	resetStreams(w, owner)
	informed := grantNew(w, "informed", "--private-inbox", // as the manual advises
		"--allow-publish", "$JS.API.STREAM.NAMES", "--allow-publish", "$JS.API.STREAM.INFO.*", "--allow-publish", "$JS.API.CONSUMER.LIST.*")
	w.Want(0, "user set --role auditor --yes informed")
	blind := w.AddUser("blind")
	w.Want(0, "user set --role auditor --yes blind")

	checkPublisherCannotRead(w, blind)
	checkWhoCan(w, blind, "shop", users, false /* seesSettings */)
	answers := checkWhoCan(w, informed, "shop", users, true /* seesSettings */)
	checkCanIAndFileTests(w, "shop", users, answers, random)
}

// checkPublisherCannotRead checks that an auditor without a grant learns from the statistics that no stream is a counter.
func checkPublisherCannotRead(w team.GrantWorld, auditor *team.Person) {
	grantNew(w, "publisher", "--preset", "publish:pay.salary", "--private-inbox")

	cluster.WaitFor(w.T, time.Minute, "a definite answer about the publisher", func() error {
		if answer, isListed := askWhoCan(w, auditor, "shop", "read pay.salary")["user publisher"]; isListed {
			cluster.Wait(w.T.Context(), time.Second) // the API limits the rate of requests
			return fmt.Errorf("the answer is %s", answer)
		}
		return nil
	})
}

// addImporters adds users who have access only to the accounts that import from shop.
func addImporters(w team.GrantWorld, owner jetstream.JetStream, users candidates, random *rand.Rand) {
	sharedWith := map[string][]string{
		"stats": {"read orders.new"},
		"bank":  {"read orders.eu.card", "read jobs.a", "write jobs.b", "delete jobs.a"},
	}
	for _, account := range slices.Sorted(maps.Keys(sharedWith)) {
		questions := sharedWith[account]
		w.Want(0, fmt.Sprintf("account grant %s %s", account, w.Admin.Name))
		witness := enterAccount(w, account, w.Admin)
		w.T.Cleanup(witness.Close)
		probe := func(p *team.Person) map[string]bool { return probeImporter(w, owner, witness, account, p) }

		unrestricted := users.add(w, account, nil, true, probe)
		for _, question := range questions {
			unrestricted.wantWorks(w, question)
		}
		users.add(w, account, []string{"--read-only"}, false, probe)
		for range scaled(2 * len(questions)) {
			users.add(w, account, randomImporterFlags(random), false, probe)
		}
	}
}

// checkGrantsBesideASite checks the answers in an account with a linked site.
func checkGrantsBesideASite(w team.GrantWorld, _ jetstream.JetStream) {
	w.Want(0, "account grant edge "+w.Admin.Name)
	owner, err := jetstream.New(enterAccount(w, "edge", w.Admin))
	team.NoError(w.T, err)
	site := linkSite(w, owner)

	users := candidates{}
	try := func(flags []string) candidate {
		return users.add(w, "edge", flags, false, func(p *team.Person) map[string]bool { return probeUser(w, "edge", owner, site, p) })
	}
	for _, flags := range []string{
		"--deny-publish $JS.API.> --deny-publish $JS.ACK.> --deny-publish pay.> --allow-subscribe orders.> --private-inbox",
		"--allow-publish $JS.store9.API.> --private-inbox",
	} {
		try(strings.Fields(flags)).wantWorks(w, "read pay.salary")
	}

	random := rand.New(rand.NewPCG(tier.Seed(w.T), 1))
	for range scaled(6) {
		flags, _ := randomGrantFlags(random, "$JS.*.API.>", "$JS.store9.API.>", "$JS.store9.API.STREAM.>", "$JS.hub.API.>")
		try(flags)
	}

	resetStreams(w, owner)
	checkCanIAndFileTests(w, "edge", users, checkWhoCan(w, w.Admin, "edge", users, true /* seesSettings */), random)
}

// sampleQuestions returns every question about the samples, as arguments of who-can.
func sampleQuestions() (questions []string) {
	for _, s := range samples {
		for _, target := range s.targets() {
			questions = append(questions, "read "+target, "write "+target, "delete "+target)
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(questions)))
}

// query is one question about one user.
type query struct{ user, question string }

// checkWhoCan compares the answers that caller gets with what works, and returns them.
func checkWhoCan(w team.GrantWorld, caller *team.Person, account string, users candidates, seesSettings bool) map[query]string {
	answers, counts := map[query]string{}, map[string]int{}
	for _, question := range sampleQuestions() {
		listed := askWhoCan(w, caller, account, question)
		for name, u := range users {
			answer, works := cmp.Or(listed["user "+name], "no"), u.works[question]
			answers[query{name, question}] = answer
			counts[answer]++
			if isWrong := map[string]bool{"yes": !works, "no": works, "possibly": u.isDefinite && seesSettings}[answer]; isWrong {
				w.T.Errorf("%s asks who can %s: %s for %s %q, but works is %t", caller.Name, question, answer, name, u.flags, works)
			}
		}
	}

	w.T.Logf("%s in %s: %d users, %d questions: %v", caller.Name, account, len(users), len(sampleQuestions()), counts)
	return answers
}

// checkCanIAndFileTests checks that can-i and the tests of an access file give the same answers as who-can.
func checkCanIAndFileTests(w team.GrantWorld, account string, users candidates, answers map[query]string, random *rand.Rand) {
	fileTest := func(q query, expectation string) string {
		return fmt.Sprintf("  - %s: %s %s in %s\n", q.user, expectation, strings.Replace(q.question, "--stream", "stream", 1), account)
	}
	applyTests := func(tests string) string { return "apply --check " + w.WriteFile("version: 3\ntests:\n"+tests) }

	// One file asserts every definite answer.
	var definite strings.Builder
	for q, answer := range answers {
		if expectation, isDefinite := map[string]string{"yes": "can", "no": "cannot"}[answer]; isDefinite {
			definite.WriteString(fileTest(q, expectation))
		}
	}
	w.Want(0, applyTests(definite.String()))

	// The other checks take a command each, so they get one random question for each user and answer.
	questions := sampleQuestions()
	for _, name := range slices.Sorted(maps.Keys(users)) {
		isChecked := map[string]bool{}
		for _, i := range random.Perm(len(questions)) {
			q := query{name, questions[i]}
			want := answers[q]
			if isChecked[want] {
				continue
			}
			isChecked[want] = true

			var got struct{ Answer, Remedy string }
			code := map[string]int{"yes": 0, "no": 1, "possibly": 3}[want]
			r := w.CLI(strings.Fields(fmt.Sprintf("acl can-i %s %s --account %s --json", name, q.question, account))...)
			if err := json.Unmarshal([]byte(r.Stdout), &got); err != nil || got.Answer != want || r.Code != code {
				w.T.Errorf("can-i %s %s: want %s, got %+v", name, q.question, want, r)
			}
			if want == "possibly" {
				w.Want(1, applyTests(fileTest(q, "cannot")), "possibly can", got.Remedy)
			}
		}
	}
}
