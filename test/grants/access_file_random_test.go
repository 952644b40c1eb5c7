package grants

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// For a random cluster, applying its export to a new cluster gives the same export, apart from what the plan lists as needing a
// person. The plan is exactly what then happens, and a second apply changes nothing. All of that holds again with --prune after
// random changes by hand, and what the plan had left alone is exactly what --prune adds.
func TestRandomClustersRoundTrip(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	seed, rounds := tier.Seed(t), uint64(1)
	if cluster.Full {
		rounds = 8
	}
	for round := range rounds {
		t.Run(fmt.Sprint(round), func(t *testing.T) { checkRoundTrip(t, rand.New(rand.NewPCG(seed, round))) })
	}
}

func checkRoundTrip(t *testing.T, random *rand.Rand) {
	o := cluster.Options{Accounts: []string{"shop", "ci"}, Long: true}
	source := &randomAdmin{fileWorld: newFileWorld(t, o), Rand: random}
	source.populate(t)
	target := &randomAdmin{fileWorld: newFileWorld(t, o), Rand: random, names: source.names}
	export := func(args ...string) string { // each cluster has its own first admin
		text := source.must(t, append([]string{"access", "export"}, args...)...)
		return strings.ReplaceAll(text, source.Admin.Key().NKey(), target.Admin.Key().NKey())
	}
	file := writeAccessFile(t, export())
	refusal := target.In(t).CLI("apply", file).Stderr
	for _, room := range regexp.MustCompile(`room (\S+) names no owner`).FindAllStringSubmatch(refusal, -1) { // a person's decision
		source.must(t, "room", "add", room[1], source.Admin.Name, "--role", "owner", "--yes")
	}
	text := export()
	if t.Log(text); !strings.Contains(text, "queues:") {
		t.Error("the export has no queues")
	}
	file = writeAccessFile(t, text)
	if plan := source.apply(t, writeAccessFile(t, source.must(t, "access", "export")), "--prune", "--check"); len(plan.Steps) > 0 {
		t.Errorf("the export does not describe its own cluster: %+v", plan)
	}
	want := flattenJSON(t, export("--json"))

	notes := target.applyAsPlanned(t, file)
	got := flattenJSON(t, target.must(t, "access", "export", "--json"))
	compareExports(t, want, got, notes)
	for path := range got {
		if _, isWanted := want[path]; !isWanted {
			t.Errorf("the new cluster has more: %s", path)
		}
	}

	// --prune refuses to leave a manual topic restriction, and only lifts it if the entry says so.
	target.drift(t)
	file = writeAccessFile(t, withAllTopicsStated(t, export("--json")))
	prune := []string{"--prune=1000", "--prune-queues", "--prune-invites"}
	without, with := target.apply(t, file, "--prune-invites"), target.apply(t, file, prune...)
	expected := slices.Sorted(slices.Values(slices.Concat(without.descriptions(), without.LeftAlone)))
	if pruned := slices.Sorted(slices.Values(with.descriptions())); !slices.Equal(pruned, expected) || len(without.LeftAlone) == 0 {
		t.Errorf("the steps and what is left alone:\n%q\nthe steps with --prune:\n%q", expected, pruned)
	}
	notes = target.applyAsPlanned(t, file, prune...)
	compareExports(t, want, flattenJSON(t, target.must(t, "access", "export", "--json")), notes)
}

// withAllTopicsStated returns an export in JSON in which each member without topic restrictions has "all topics".
func withAllTopicsStated(t *testing.T, export string) string {
	var file dict
	team.NoError(t, json.Unmarshal([]byte(export), &file))
	for room := range entryAt(file, "rooms") {
		members := entryAt(file, "rooms", room, "members")
		for username, entry := range members {
			if text := fmt.Sprint(entry); !strings.Contains(text, ",") {
				members[username] = text + ", all topics"
			}
		}
	}

	text, err := json.Marshal(file)
	team.NoError(t, err)
	return string(text)
}

// fileWorld runs unibusctl as the admin.
type fileWorld struct{ fleetWorld }

func newFileWorld(t *testing.T, o cluster.Options) fileWorld {
	w := fileWorld{fleetWorld{team.Start(t, o)}}
	w.WriteAdminSeed(w.Admin)
	return w
}

func (w fileWorld) must(t *testing.T, args ...string) (stdout string) {
	t.Helper()
	r := w.want(t, 0, "", args...)
	if r.Code != 0 {
		t.FailNow()
	}
	return r.Stdout
}

func writeAccessFile(t *testing.T, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "access.yaml")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

type applyResult struct {
	Steps []struct {
		What          string
		Takes, Widens bool
		Details       []string
	}
	Notes     []string
	LeftAlone []string `json:"left_alone"`
}

func (r applyResult) descriptions() (all []string) {
	for _, s := range r.Steps {
		all = append(all, s.What)
	}
	return all
}

func (w fileWorld) apply(t *testing.T, file string, flags ...string) (r applyResult) {
	t.Helper()
	if err := json.Unmarshal([]byte(w.must(t, append([]string{"apply", file, "--json"}, flags...)...)), &r); err != nil {
		t.Fatal(err)
	}
	return r
}

// applyAsPlanned applies a file, and checks that this does what the plan has said, and leaves nothing to do.
func (w fileWorld) applyAsPlanned(t *testing.T, file string, flags ...string) (notes []string) {
	t.Helper()
	plan := w.apply(t, file, flags...)
	t.Logf("%d steps; %q", len(plan.Steps), plan.Notes)
	// A step whose response is lost is missing from the output, so that run proves nothing.
	run := w.In(t).CLI(append([]string{"apply", file, "--json", "--yes", "--secrets-out=-"}, flags...)...)
	var done applyResult
	if err := json.Unmarshal([]byte(run.Stdout), &done); err != nil || run.Code != 0 {
		t.Fatalf("apply: exit %d, %v\n%s%s", run.Code, err, run.Stdout, run.Stderr)
	}
	if strings.Contains(run.Stderr, "comparing the state with the file again") {
		t.Logf("apply had to plan again:\n%s", run.Stderr)
	} else if fmt.Sprint(plan.Steps) != fmt.Sprint(done.Steps) || len(plan.Steps) == 0 {
		t.Errorf("planned:\n%+v\ndone:\n%+v", plan.Steps, done.Steps)
	}
	if again := w.apply(t, file, append(flags, "--yes")...); len(again.Steps) > 0 {
		t.Errorf("the second apply: %+v", again.Steps)
	}
	return plan.Notes
}

// flattenJSON returns the values of an export by their path, such as rooms/ops/members/ann. An entry of a list is a name of its own.
func flattenJSON(t *testing.T, text string) map[string]string {
	t.Helper()
	var document any
	if err := json.Unmarshal([]byte(text), &document); err != nil {
		t.Fatal(err)
	}
	flat := map[string]string{}
	var add func(path string, v any)
	add = func(path string, v any) {
		switch v := v.(type) {
		case map[string]any:
			flat[path] = "{}"
			for name, child := range v {
				add(strings.TrimPrefix(path+"/"+name, "/"), child)
			}
		case []any:
			for _, item := range v {
				flat[fmt.Sprint(path, "/", item)] += "listed "
			}
		default:
			flat[path] = fmt.Sprint(v)
		}
	}
	add("", document)
	return flat
}

// compareExports checks that got has each value of want, unless a note names its entry.
func compareExports(t *testing.T, want, got map[string]string, notes []string) {
	t.Helper()
	for _, path := range slices.Sorted(maps.Keys(want)) {
		parts := strings.Split(path, "/")
		wantTime, err := time.Parse(time.RFC3339, want[path])
		gotTime, _ := time.Parse(time.RFC3339, got[path])
		isHookExpiry := err == nil && slices.Contains(parts, "hooks") // the node counts it from the request
		if got[path] == want[path] || (isHookExpiry && gotTime.Sub(wantTime).Abs() < time.Minute) {
			continue
		}
		if parts[0] == "rooms" && len(parts) == 3 && want[path] == "{}" { // its entries are compared
			continue
		}
		isNoted := slices.ContainsFunc(notes, func(note string) bool {
			words := strings.FieldsFunc(note, func(r rune) bool { return strings.ContainsRune(" ,:", r) })
			if isOfGroups := parts[0] == "accounts" && (len(parts) < 3 || parts[2] == "groups"); isOfGroups || parts[0] == "sso" {
				return strings.Contains(note, "single sign-on is unchanged until")
			}
			if parts[0] == "users" {
				return len(parts) == 3 && words[0] == parts[1] && slices.Contains(words, parts[2])
			}
			if parts[0] == "invites" {
				return strings.Contains(note, "waits until room") && strings.Contains(path, "handles:"+words[4]+" ")
			}
			isRoom := parts[0] == "rooms" && len(parts) > 1 && slices.Contains(words, parts[1])
			return isRoom && (strings.Contains(note, "waits until") || (len(parts) > 3 && slices.Contains(words, parts[3])))
		})
		if !isNoted {
			t.Errorf("%s is %q, want %q", path, got[path], want[path])
		}
	}
}

// randomAdmin runs random commands, many of which the cluster refuses.
type randomAdmin struct {
	fileWorld
	*rand.Rand
	names
	invites []bus.InviteCreated
}

type names struct {
	users, rooms, durable []string
	count                 int
}

func (a *randomAdmin) pick(choices ...string) string { return choices[a.IntN(len(choices))] }

func (a *randomAdmin) newName(prefix string) string {
	a.count++
	return fmt.Sprint(prefix, a.count)
}

// try runs a command line, and reports whether the cluster has accepted it.
func (a *randomAdmin) try(t *testing.T, words ...string) (stdout string, ok bool) {
	t.Helper()
	args := append(strings.Fields(strings.Join(words, " ")), "--yes")
	r := team.RetryCommand(func() cluster.Result { return a.In(t).CLI(args...) })
	t.Logf("%d: %s", r.Code, args)
	if strings.Contains(r.Stderr, "unknown flag") || strings.Contains(r.Stderr, "unknown command") {
		t.Fatal(r.Stderr)
	}
	return r.Stdout, r.Code == 0
}

func (a *randomAdmin) topics() string {
	return a.pick("", "", "--subscribe cmd.{handle}.> --subscribe cmd.all.>", "--publish status.{handle}", "--subscribe publish --publish a.*")
}

func (a *randomAdmin) rights() string {
	return a.pick("--full", "--full --subscribe-only", "--full --allow-publish orders.> --deny-subscribe audit.*")
}

func (a *randomAdmin) addUser(t *testing.T) {
	name := a.newName("u")
	if _, ok := a.try(t, "user add", name, team.NewPerson(t, name).Key().NKey(), a.pick("", "", "--role auditor", "--role admin", "--machine")); ok {
		a.users = append(a.users, name)
	}
}

func (a *randomAdmin) addRoom(t *testing.T, kind string) {
	name := a.newName("r")
	if _, ok := a.try(t, "room create", name, kind, a.pick("", "--owner "+a.pick(a.users...)), a.pick("", "--description Büro:#1")); !ok {
		return
	}
	a.rooms = append(a.rooms, name)
	if kind != "" && kind != "--encrypted" {
		a.durable = append(a.durable, name)
		a.try(t, "room add", name, a.Admin.Name, "--role owner") // for queue create
	}
}

func (a *randomAdmin) addReusableInvite(t *testing.T) {
	gives := a.pick("--room "+a.pick(a.rooms...)+" "+a.topics(), "--room "+a.pick(a.rooms...)+":reader --account ci "+a.rights(), "--account shop --default")
	stdout, ok := a.try(t, "invite create --json --uses", a.pick("3", "400"), "--handles", a.pick("web-*", "db-*", "edge-*"), gives,
		a.pick("", "--reclaim-after 10m", "--expire-absent 7d", "--expires-after 90d"))
	var made struct{ Invite bus.InviteCreated }
	if ok && json.Unmarshal([]byte(stdout), &made) == nil {
		a.invites = append(a.invites, made.Invite)
	}
}

func (a *randomAdmin) enrolHost(t *testing.T) {
	if len(a.invites) == 0 {
		return
	}
	invite := a.invites[a.IntN(len(a.invites))]
	name := a.newName(strings.TrimSuffix(invite.Reusable.Handles, "*"))
	if _, err := a.SDK(t, team.NewPerson(t, name)).Enroll(t.Context(), invite.Token, bus.Handle(name)); err == nil {
		a.users = append(a.users, name)
	}
}

// changeReversibly makes a change that a file can undo.
func (a *randomAdmin) changeReversibly(t *testing.T) {
	user, room, durable := a.pick(a.users...), a.pick(a.rooms...), a.pick(a.durable...)
	role := a.pick("reader", "writer", "writer", "owner")
	account := a.pick("shop", "ci")
	queue := a.pick("mail", "Resize", "100")
	queueFlags := a.pick("", "--max-deliver unlimited", "--topic b.* --topic a --max-pending 1", "--ack-wait 90s --max-deliver 2")
	switch a.IntN(16) {
	case 0:
		a.try(t, "user set", user, a.pick("--quota 3", "--machine", "--machine=false", "--role admin", "--role member", "--expires 400d"))
	case 1, 2, 3:
		a.try(t, "room add", room, user, "--role", role, a.topics(), a.pick("", "", "--expires 100h"))
	case 4:
		a.try(t, "room remove", room, user)
	case 5:
		a.try(t, "room set", room, a.pick("--grant-to "+a.pick(a.rooms...), "--restrict-queues", "--description other"))
	case 6:
		a.try(t, "room set", durable, a.pick("--max-age 30d", "--max-messages 1000", "--purge-after 7d"))
	case 7:
		a.try(t, "hook create", durable, a.newName("h"), a.pick("", "--signed", "--read", "--expect 26h --topic a.b", "--expires 50d"))
	case 8, 9:
		a.try(t, "queue create", durable, queue, queueFlags)
	case 10:
		a.try(t, a.pick("queue delete", "queue set --max-deliver 9"), durable, queue)
	case 11:
		a.try(t, "account grant", account, user, a.rights(), a.pick("", "", "--expires 30d", "--default"))
	case 12:
		a.try(t, "account revoke", account, user)
	case 13:
		a.try(t, "invite create", a.newName("new"), "--room", room+":"+role, a.topics(), a.pick("", "--expires-after 30d", "--role admin"))
	case 14:
		a.addReusableInvite(t)
	case 15:
		a.enrolHost(t)
	}
}

func (a *randomAdmin) changeForGood(t *testing.T) {
	user := a.pick(a.users...)
	switch a.IntN(6) {
	case 0, 1:
		a.try(t, "user suspend", user)
	case 2:
		a.try(t, "user revoke", user)
	case 3:
		a.try(t, "user rotate", user, team.NewPerson(t, user).Key().NKey())
	case 4:
		a.try(t, "room archive", a.pick(a.rooms...), "--messages keep")
	case 5:
		if len(a.invites) > 0 {
			a.try(t, "invite withdraw", a.invites[a.IntN(len(a.invites))].ID)
		}
	}
}

func (a *randomAdmin) populate(t *testing.T) {
	for range 8 {
		a.addUser(t)
	}
	for _, kind := range []string{"", "", "--encrypted", "--durable", "--durable --max-bytes 8MiB", "--jobs", "--jobs --max-bytes 8MiB", "--state"} {
		a.addRoom(t, kind)
	}
	a.addReusableInvite(t)
	if a.IntN(2) == 0 {
		a.try(t, "apply", writeAccessFile(t, fmt.Sprintf(
			"version: 3\nsso: {issuer: 'https://id.example.org', client: c, groups: {dev: {%s: reader}, all: {}}}\naccounts: {ci: {groups: {dev: full}}}",
			a.rooms[0])), "--skip-issuer-check")
	}
	for n := range 110 {
		if a.changeReversibly(t); n > 60 && n%7 == 0 {
			a.changeForGood(t)
		}
	}
	a.addRoom(t, "--jobs")
	a.try(t, "queue create", a.durable[len(a.durable)-1], "last")
}

func (a *randomAdmin) drift(t *testing.T) {
	a.addUser(t)
	for range 40 {
		a.changeReversibly(t)
	}
}
