package grants

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// planWorld is a cluster with the accounts shop and ci, whose people can sign in.
type planWorld struct {
	fileWorld
	issuer string
}

func newPlanWorld(t *testing.T) planWorld {
	provider := httptest.NewServer(http.NotFoundHandler()) // the tests make the tokens themselves
	t.Cleanup(provider.Close)
	w := newFleetWorld(t, cluster.Options{Accounts: []string{"shop", "ci"}, Long: true})
	return planWorld{fileWorld{w}, provider.URL}
}

// run applies a file of version 3.
func (w planWorld) run(t *testing.T, code int, words, text string, flags ...string) cluster.Result {
	t.Helper()
	return w.want(t, code, words, append([]string{"apply", writeAccessFile(t, "version: 3\n"+text), "--skip-issuer-check", "--secrets-out=-"}, flags...)...)
}

func (w planWorld) signIn(ctx context.Context, p *team.Person, groups ...string) (change.Result, error) {
	token := access.Token{Issuer: w.issuer, Client: "unibus", Subject: p.Key().Hex(), At: time.Now(), SignedIn: time.Now(), Groups: groups}
	return change.SignIn(ctx, w.Store, token, p.Key(), bus.Handle(p.Name), false)
}

func (w planWorld) user(t *testing.T, handle bus.Handle) record.User {
	u, _, _ := w.In(t).CurrentView().State().UserByHandle(handle)
	return u
}

// wantRights checks what a user may do in the account shop. "" means nothing.
func (w planWorld) wantRights(t *testing.T, handle bus.Handle, want string) record.AccountGrant {
	t.Helper()
	g, _ := w.user(t, handle).GrantFor("shop", time.Now())
	if got := g.String(); got != want {
		t.Errorf("%s has %q in shop, want %q", handle, got, want)
	}
	return g
}

// A plan says what it ends, and apply makes all of a file or nothing of it.
func TestPlansNameTheirConsequences(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newPlanWorld(t)
	t.Run("limit of prune", w.checkPruneLimit)
	t.Run("tokens", w.checkTokensAreNamed)
	t.Run("single sign-on", w.checkSSOUsers)
	t.Run("later grant", w.checkLaterGrant)
	t.Run("callers", w.checkCallers)
	t.Run("renamed queue", w.checkRenamedQueue)
	t.Run("several files", w.checkSeveralFiles)
	t.Run("two runs at once", w.checkConcurrentRuns)
}

func (w planWorld) checkPruneLimit(t *testing.T) {
	users := "users:\n  admin: {role: admin}\n  d: {}\n"
	for _, name := range []string{"a", "b", "c"} {
		w.In(t).AddUser(name)
		w.must(t, "account", "grant", "shop", name, "--default")
		users += fmt.Sprintf("  %s: {default_account: shop}\n", name)
	}
	w.In(t).Join("fleet", w.In(t).AddUser("d"), bus.Reader) // a room that the files lack
	w.must(t, "account", "grant", "shop", "d")
	w.run(t, 1, "3 of 5 people would lose all their access, now or within a day (a, b, c)", users+"accounts:\n  shop:\n", "--prune", "--yes")
	w.wantRights(t, "a", "full")
	w.run(t, 0, "WARNING: account shop is not in the file, so these keep it: a, b, c, d", users, "--prune", "--check")
	w.run(t, 1, "account shop", users, "--prune", "--check", "--strict")
	w.want(t, 0, "the state matches the file", "apply", writeAccessFile(t, w.must(t, "access", "export")), "--prune", "--check", "--strict")
	w.run(t, 1, "d is in room fleet", "users: {d: {default_account: ci}}\naccounts: {ci: {users: {d: full}}}", "--yes")
	w.run(t, 1, "default_account of d", "users: {d: {default_account: SHOP}}", "--yes")
	w.run(t, 0, "", users+"accounts:\n  shop:\n", "--prune=3", "--yes")
	w.wantRights(t, "a", "")
}

func (w planWorld) checkTokensAreNamed(t *testing.T) {
	const grant = "accounts: {shop: {users: {billing: {publish: {allow: [%s]}, subscribe: {allow: ['>']}}}}}"
	key := team.NewPerson(t, "billing").Key().NKey()
	w.run(t, 0, "", "users: {billing: {key: "+key+", machine: true}}\n"+fmt.Sprintf(grant, "a, b"), "--yes")
	id, _ := bus.LoginTokenID(strings.TrimSpace(w.must(t, "token", "create", "--account", "shop", "--user", "billing")))
	w.run(t, 0, "nothing to change", fmt.Sprintf(grant, "b, a"), "--check")
	w.run(t, 0, "|   - allow publish b\n|   + allow publish c\n", fmt.Sprintf(grant, "a, c"))

	const file, ends = "users: {billing: {}}", "- mark billing as a person  [cannot be undone]\n|   ends for good: token "
	if r := w.run(t, 0, ends+id, file); r.Stdout != "- mark billing as a person\n" {
		t.Errorf("the pipe got %q", r.Stdout)
	}
	w.run(t, 0, ends+id, file, "--yes")
	if token, _ := w.user(t, "billing").LoginToken(id); token.Ended != bus.TokenNoMachine {
		t.Errorf("the token has not ended: %+v", token)
	}
}

func (w planWorld) checkSSOUsers(t *testing.T) {
	sso := fmt.Sprintf("sso: {issuer: '%s', client: unibus, groups: {dev: {}}}\n", w.issuer)
	w.run(t, 0, "", sso+"accounts: {shop: {groups: {dev: {publish: {allow: [a, b]}, subscribe: {allow: ['>']}}}}}", "--yes")
	ann, bob, impostor := team.NewPerson(t, "ann"), team.NewPerson(t, "bob"), team.NewPerson(t, "zoe")
	for _, p := range []*team.Person{ann, bob, impostor} {
		w.In(t).RetryChange("sign in", func(ctx context.Context) (change.Result, error) { return w.signIn(ctx, p, "dev") })
	}
	w.run(t, 1, "zoe uses single sign-on", "users: {zoe: {}}\naccounts: {ci: {users: {zoe: full}}}", "--yes")

	w.must(t, "account", "grant", "shop", "ann", "--full", "--expires", "never")
	limits := sso + "accounts: {shop: {groups: {dev: {publish: {allow: [b, a]}}}, users: {bob: {publish: {allow: [a]}}}}}"
	w.run(t, 0, "- grant account shop to bob", limits, "--yes")
	w.run(t, 0, "nothing to change", limits, "--check")
	w.want(t, 0, "nothing to change", "apply", writeAccessFile(t, w.must(t, "access", "export")), "--prune", "--yes")
	w.wantRights(t, "ann", "full")
	if g := w.wantRights(t, "bob", "allow publish a"); !g.IsByGroup() {
		t.Errorf("the limits have taken bob out of his group: %+v", g)
	}
}

func (w planWorld) checkLaterGrant(t *testing.T) {
	w.In(t).AddUser("oncall")
	w.must(t, "account", "grant", "shop", "oncall", "--subscribe-only")
	w.must(t, "account", "grant", "shop", "oncall", "--full", "--expires", "2d")
	exported := writeAccessFile(t, w.want(t, 0, "then: {access: subscribe-only}", "access", "export").Stdout)
	w.must(t, "account", "revoke", "shop", "oncall", "--yes")
	w.want(t, 0, "then subscribe-only", "apply", exported, "--yes")
	w.wantRights(t, "oncall", "full")
	if g, _ := w.user(t, "oncall").GrantFor("shop", time.Now().Add(72*time.Hour)); !g.Equal(bus.SubscribeOnlyRights()) {
		t.Errorf("after the expiry: %+v", g)
	}
}

func (w planWorld) checkCallers(t *testing.T) {
	temp, auditor := w.RegisterViaAPI(t, "temp", bus.Admin), w.RegisterViaAPI(t, "audrey", bus.Auditor)
	w.must(t, "user", "set", "temp", "--expires", "10d", "--yes")
	w.In(t).AddUser("old")
	w.In(t).AddUser("new")
	w.must(t, "account", "grant", "shop", "old")
	const file = "rooms: {lab: {members: {audrey: owner}}}\naccounts: {shop: {users: {old: subscribe-only, new: %s}}}"
	for p, reason := range map[*team.Person]string{temp: "your own access ends at", auditor: "only an admin"} {
		as := "--identity=" + p.SeedFile(t)
		w.run(t, 0, reason, fmt.Sprintf(file, "full"), as)
		w.run(t, 1, reason, fmt.Sprintf(file, "full"), as, "--yes")
	}
	w.wantRights(t, "old", "full")
	w.want(t, 1, "no room lab", "room", "show", "lab")

	until := time.Now().Add(48 * time.Hour).UTC().Format(time.RFC3339)
	resigns := "users: {temp: {expires: " + until + "}}\n"
	w.run(t, 0, "make temp a member", resigns+fmt.Sprintf(file, "{access: full, expires: "+until+"}"), "--identity="+temp.SeedFile(t), "--yes")
	w.wantRights(t, "new", "full")
}

func (w planWorld) checkRenamedQueue(t *testing.T) {
	const file = "rooms: {jobs: {durable: true, retention: {jobs: true}, members: {admin: owner}, queues: {%s}}}"
	w.run(t, 0, "", fmt.Sprintf(file, "mail: {topics: [send]}"), "--yes")
	room := w.OpenRoom(t, w.Admin, "jobs")
	queue, err := room.CreateQueue(t.Context(), sdk.QueueConfig{Name: "mail", Topics: []string{"send"}})
	if err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if _, err := room.Publish(t.Context(), "send", []byte("job")); err != nil {
			t.Fatal(err)
		}
		if job, err := queue.Next(t.Context()); err != nil || job.Ack(t.Context()) != nil {
			t.Fatal(err)
		}
	}
	w.run(t, 0, "run again, if the room still stores them: up to 2", fmt.Sprintf(file, "post: {topics: [send]}"))
	w.run(t, 1, "would run the finished jobs of queue mail again", fmt.Sprintf(file, "post: {topics: [send]}"), "--yes")
	w.run(t, 0, "+ create queue post", fmt.Sprintf(file, "post: {topics: [send], from: now}"), "--yes")
}

func (w planWorld) checkSeveralFiles(t *testing.T) {
	people := writeAccessFile(t, "version: 3\nusers: {kim: {key: "+team.NewPerson(t, "kim").Key().NKey()+"}}")
	grants := writeAccessFile(t, "version: 3\naccounts: {shop: {users: {kim: full}}}")
	again := writeAccessFile(t, "version: 3\n\nusers: {kim: {}}")
	w.want(t, 1, again+":3: user kim is already defined at "+people+":2", "apply", people, grants, again, "--yes")
	w.want(t, 2, "given twice", "apply", people, people)
	if r := w.want(t, 0, "", "apply", grants, people, "--yes", "--verbose"); !strings.Contains(r.Stderr, "+ grant account shop to kim: full") {
		t.Errorf("the log lacks the change:\n%s", r.Stderr)
	}
	w.wantRights(t, "kim", "full")
}

// Runs that invite the same people at the same time leave one open invite for each, and the token that a successful run prints works.
func (w planWorld) checkConcurrentRuns(t *testing.T) {
	for round := range 4 {
		name := bus.Handle(fmt.Sprint("guest-", round))
		file := writeAccessFile(t, fmt.Sprintf("users: {%s: {}}", name))
		var runs [3]cluster.Result
		var wg sync.WaitGroup
		for i := range runs {
			wg.Go(func() { runs[i] = w.In(t).CLI("apply", file, "--yes", "--secrets-out=-") })
		}
		wg.Wait()
		invites, err := w.Store.Invites(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		var open []string
		for _, i := range invites {
			if i.Handle == name && i.Status == bus.InviteOpen {
				open = append(open, i.ID)
			}
		}
		if t.Logf("exit codes %d, %d and %d", runs[0].Code, runs[1].Code, runs[2].Code); len(open) != 1 {
			t.Fatalf("open invites: %q\n%+v", open, runs)
		}
		for _, r := range runs {
			if r.Code == 0 && strings.Contains(r.Stdout, "ubi_") && !strings.Contains(r.Stdout, "ubi_"+open[0]) {
				t.Errorf("a run has succeeded with a token that does not work: %+v", r)
			}
		}
	}
}
