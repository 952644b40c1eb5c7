package grants

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/natsperm"
	"unibus.internal/internal/control/record"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// After a random granting command, a client can do nothing that it couldn't do before and that the command didn't name.
// A rejected command changes nothing, and the commands that its error suggests work.
//
// Real clients show what a user can do now. What they can do after an expiry, or after leaving their groups, is read from
// the stored records, and each step checks that this reading agrees with the clients.
func TestRandomGrantsGiveOnlyWhatTheyName(t *testing.T) {
	tier.Quick(t)
	t.Parallel()
	w := team.GrantWorld{T: t, World: team.Start(t, cluster.Options{Accounts: []string{"shop"}, Long: true})}
	w.WriteAdminSeed(w.Admin)
	w.Want(0, "room create ops")
	setUpGrantingGroups(w)

	users := 5
	if cluster.Full {
		users = 30
	}
	run := &grantingRun{GrantWorld: w, random: rand.New(rand.NewPCG(tier.Seed(t), 0))}
	for i := range users {
		run.tryUser(i)
		run.tryNewUser(fmt.Sprint("new", i), i%2 == 0 /* isInvited */)
	}

	t.Logf("%d commands were accepted, %d of them gave access, and %d were rejected", run.accepted, run.widened, run.rejected)
	if run.accepted < 5*users || run.widened < 2*users || run.rejected < users {
		t.Error("that is too few to show anything")
	}
}

// setUpGrantingGroups makes the group "dev" give full access and the role writer, and "support" a part of that.
func setUpGrantingGroups(w team.GrantWorld) {
	w.SetUpGroups()
	limited := bus.AccountRights{
		Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: []string{"orders.>"}}, Subscribe: bus.SubjectPatterns{Allow: []string{"prices.>"}},
	}
	group := func(name string, role bus.RoomRole, rights bus.AccountRights) bus.SSOGroup {
		return bus.SSOGroup{
			Group: name, Rooms: []bus.InvitedRoom{{Room: "ops", Role: role}}, Accounts: []bus.AccountAccess{{Account: "shop", AccountRights: rights}},
		}
	}
	w.Must(change.SetSSO(w.T.Context(), w.Store, bus.SSOSettings{
		Issuer: w.Issuer(), Client: "unibus", Lasts: 86400, SignIn: 86400,
		Groups: []bus.SSOGroup{
			group("dev", bus.Writer, bus.AccountRights{Mode: bus.AccountFull}), {Group: "staff", Rooms: []bus.InvitedRoom{}}, group("support", bus.Reader, limited),
		},
	}))
}

// A grantingRun runs random commands, and counts their results.
type grantingRun struct {
	team.GrantWorld
	random  *rand.Rand
	history []string // what has happened to the current user

	accepted, widened, rejected int
}

func (r *grantingRun) choose(choices ...string) string { return choices[r.random.IntN(len(choices))] }

func (r *grantingRun) fatalf(format string, args ...any) {
	r.T.Helper()
	r.T.Fatalf("%s, after:\n%s", fmt.Sprintf(format, args...), strings.Join(r.history, "\n"))
}

func (r *grantingRun) execute(args []string) cluster.Result {
	result := team.RetryCommand(func() cluster.Result { return r.CLI(append(slices.Clone(args), "--yes")...) })
	r.history = append(r.history, fmt.Sprintf("unibusctl %s: exit code %d", bus.Command("%s", args), result.Code))
	return result
}

// permissionFlags returns a random combination of flags that unibusctl accepts together.
func (r *grantingRun) permissionFlags() string {
	patterns := r.choose("", "", "--allow-publish orders.>", "--allow-publish payments.new", "--deny-publish orders.cancel",
		"--deny-publish $JS.API.STREAM.MSG.GET.HR", "--deny-publish >", "--preset publish:orders.>") + " " +
		r.choose("", "", "--allow-subscribe prices.>", "--allow-subscribe hr.pay", "--deny-subscribe hr.>", "--private-inbox")
	mode := r.choose("--read-only", "--read-only --allow-subscribe prices.>", "--subscribe-only")
	return r.choose("", "", "", "--full ") + r.choose("", mode, patterns, patterns, patterns)
}

// tryUser adds the user with number i, and changes their access several times.
func (r *grantingRun) tryUser(i int) {
	p := r.AddUser(fmt.Sprint("user", i))
	r.history = nil
	hasGroups := i%2 == 1
	if hasGroups {
		r.signIn(p, r.choose("dev", "support"))
	} else if i%4 == 0 {
		r.giveExpiredGrant(p)
	}

	expiry := func() string { return r.choose("", "", "", " --expires 1h", " --expires 5h", " --expires never") }
	for range 10 {
		switch n := r.random.IntN(20); {
		case n < 11:
			r.check(p, strings.Fields(r.choose("", "", "", "--direct ")+"account grant shop "+p.Name+" "+r.permissionFlags()+
				r.choose("", "", "", " --max-connections 50")+expiry()))
		case n < 17:
			r.check(p, strings.Fields("room add ops "+p.Name+r.choose("", " --role reader", " --role writer")+expiry()))
		case n < 18 && hasGroups:
			r.signIn(p, r.choose("dev", "support", "staff"))
		default: // this fails if there is nothing to remove
			r.execute(strings.Fields(r.choose("account revoke shop ", "room remove ops ") + p.Name))
		}
	}
}

func (r *grantingRun) signIn(p *team.Person, group string) {
	r.SignIn(p, "staff", group)
	r.history = append(r.history, "signed in with the group "+group)
}

// giveExpiredGrant gives p full access, and waits until it has expired.
func (r *grantingRun) giveExpiredGrant(p *team.Person) {
	cluster.WaitReady(r.T, time.Minute, "a short grant", func() error {
		request := bus.GrantChange{Rights: &bus.AccountRights{Mode: bus.AccountFull}, Expires: true, ExpiresAt: new(time.Now().Add(300 * time.Millisecond))}
		_, err := r.Store.GrantAccount(r.T.Context(), "shop", p.Key(), request)
		return err
	})
	r.WaitForRights(team.KeyOfPerson(p), "refused")
	r.history = append(r.history, "a grant of full access has expired")
}

// check runs `account grant` or `room add` for p, and compares their access before and after. If the command is rejected,
// it does the same for one of the suggestions in the error.
func (r *grantingRun) check(p *team.Person, args []string) {
	result := r.compare(p, args)
	if result.Code == 0 {
		return
	}

	for _, command := range r.suggestion(result) {
		isRemoval := command[1] == "revoke" || command[1] == "remove"
		if isRemoval {
			result = r.execute(command)
		} else {
			result = r.compare(p, command)
		}
		if result.Code != 0 {
			r.fatalf("a suggested command has failed: %s", result.Stderr)
		}
	}
}

// compare runs a granting command, and fails the test if p gains anything that it doesn't name.
func (r *grantingRun) compare(p *team.Person, args []string) cluster.Result {
	flags := flagsOf(args)
	observe, names := r.observeAccount, flags.namesInAccount
	isRoom := args[0] == "room"
	if isRoom {
		observe, names = r.observeRoom, flags.namesInRoom
	}

	before := observe(p)
	result := r.execute(args)
	after := observe(p)
	if result.Code != 0 {
		if !reflect.DeepEqual(before, after) {
			r.fatalf("a rejected command has changed %v to %v", before, after)
		}
		return result
	}

	r.wantOnlyNamed(before, after, names)
	if end := (situation{after: 1000 * time.Hour}); isRoom && !flags.lastsUntil(end) {
		role := before.now()
		if flags.has("role") {
			role = abilitiesOfRole(bus.RoomRole(flags["role"][0]))
		}
		if len(role) > 0 && len(after[end]) >= len(role) {
			r.fatalf("the role doesn't expire")
		}
	}
	return result
}

func (r *grantingRun) wantOnlyNamed(before, after outlook, names func(ability, situation, outlook) bool) {
	r.accepted++
	hasGained := false
	for _, s := range situations() {
		for _, a := range after[s] {
			if slices.Contains(before[s], a) {
				continue
			}
			hasGained = true
			if !names(a, s, before) {
				r.fatalf("the user has gained unnamed access: %q in the situation %+v", a, s)
			}
		}
	}
	if hasGained {
		r.widened++
	}
}

var shellWord = regexp.MustCompile(`'[^']*'|\S+`)

// suggestion picks one of the alternatives in the hint of a rejected command, and returns the arguments of its commands.
func (r *grantingRun) suggestion(result cluster.Result) (commands [][]string) {
	r.rejected++
	_, hint, _ := strings.Cut(result.Stderr, "Try: ")
	_, line, hasCommand := strings.Cut(r.choose(strings.Split(strings.TrimSpace(hint), "; ")...), ": ")
	if result.Code != 1 || !hasCommand {
		r.fatalf("the error suggests nothing: %s", result.Stderr)
	}

	for command := range strings.SplitSeq(line, " && ") {
		words := shellWord.FindAllString(strings.NewReplacer("unibusctl ", "", "--direct", "", "use the flags ", "").Replace(command), -1)
		for i, word := range words {
			words[i] = strings.Trim(word, "'")
		}
		commands = append(commands, words)
	}
	return commands
}

// tryNewUser adds a user with random permissions, through an invite or with `token create`.
func (r *grantingRun) tryNewUser(name string, isInvited bool) {
	r.history = nil
	command := strings.Fields("token create " + name + " --account shop")
	if isInvited {
		command = strings.Fields("invite create " + name + " --account shop --json")
	}

	flags := strings.Fields(r.permissionFlags())
	result := r.execute(slices.Concat(command, flags))
	if result.Code != 0 {
		flags = r.suggestion(result)[0]
		if result = r.execute(slices.Concat(command, flags)); result.Code != 0 {
			r.fatalf("the suggested flags have failed: %s", result.Stderr)
		}
	}

	login := []nats.Option{nats.Token(strings.TrimSpace(result.Stdout))}
	if isInvited {
		var created struct{ Invite bus.InviteCreated }
		team.NoError(r.T, json.Unmarshal([]byte(result.Stdout), &created))
		p := team.NewPerson(r.T, name)
		r.Must(r.Store.RedeemInvite(r.T.Context(), created.Invite.Token, p.Key(), "" /* handle */))
		login = []nats.Option{team.KeyOfPerson(p), nats.Token("APP_shop")}
	}
	r.wantOnlyNamed(outlook{}, outlook{{}: r.tryAbilities(accountAbilities, login...)}, flagsOf(flags).namesInAccount)
}

// observeAccount returns what p can do in the account.
func (r *grantingRun) observeAccount(p *team.Person) outlook {
	user, _, _ := r.CurrentView().State().User(p.Key())
	result := outlook{}
	for _, s := range situations() {
		grants := slices.DeleteFunc(slices.Clone(user.AccountGrants()), func(g record.AccountGrant) bool { return s.leftGroups && g.IsByGroup() })
		grant, hasGrant := user.WithAccountGrants(grants).GrantFor("shop", time.Now().Add(s.after))
		for _, a := range accountAbilities {
			direction, subject, _ := strings.Cut(a, " ")
			use := bus.SubjectUse{Publish: direction == "publish", Subject: subject}
			if hasGrant && (a == "connect" || natsperm.Decide(natsperm.ForCredential(grant.AccountRights), use).Allowed) {
				result[s] = append(result[s], a)
			}
		}
	}

	if actual := r.tryAbilities(accountAbilities, team.KeyOfPerson(p), nats.Token("APP_shop")); !slices.Equal(actual, result.now()) {
		r.fatalf("a client can %q, but the record says %q", actual, result.now())
	}
	return result
}

// observeRoom returns what p can do in the room.
func (r *grantingRun) observeRoom(p *team.Person) outlook {
	stored, _, _ := r.CurrentView().State().Membership("ops", p.Key())
	result := outlook{}
	for _, s := range situations() {
		m := stored.At(time.Now().Add(s.after))
		endsWithGroups := m.AddedBy == bus.SSOActor && m.ExpiresAt == nil
		if m.Status == bus.Present && (!s.leftGroups || !endsWithGroups) {
			result[s] = abilitiesOfRole(m.Role)
		}
	}

	read, write := "subscribe "+protocol.RoomSubscribe("ops"), "publish "+protocol.RoomSubject("ops", p.Key(), "news")
	actual := strings.Join(r.tryAbilities([]ability{read, write}, p.Options(r.CA())...), " ")
	if actual = strings.NewReplacer(read, "read", write, "write").Replace(actual); actual != strings.Join(result.now(), " ") {
		r.fatalf("a client can %q, but the record says %q", actual, result.now())
	}
	return result
}

func abilitiesOfRole(role bus.RoomRole) []ability {
	if role == bus.Reader {
		return []ability{"read"}
	}
	return []ability{"read", "write"}
}

// tryAbilities logs in with a NATS client, and returns those of candidates that the server accepts.
func (r *grantingRun) tryAbilities(candidates []ability, login ...nats.Option) (accepted []ability) {
	options := append(login, nats.NoReconnect(), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	attempt := func() error {
		accepted = nil
		nc, err := r.Dial(1+r.accepted%3, options...)
		if errors.Is(err, nats.ErrAuthorization) {
			return nil
		} else if err != nil {
			return err
		}
		defer nc.Close()

		for _, a := range candidates {
			isAccepted, err := tryAbility(nc, a)
			if err != nil {
				return err
			}
			if isAccepted {
				accepted = append(accepted, a)
			}
		}
		return nil
	}

	if err := attempt(); err != nil { // WaitFor logs every call, which would bury a failure
		cluster.WaitFor(r.T, time.Minute, "a client to try its permissions", attempt)
	}
	return accepted
}

func tryAbility(nc *nats.Conn, a ability) (isAccepted bool, err error) {
	earlier := nc.LastError()
	switch direction, subject, _ := strings.Cut(a, " "); direction {
	case "publish":
		err = nc.Publish(subject, nil)
	case "subscribe":
		_, err = nc.SubscribeSync(subject)
	}

	// The server reports a violation before it answers the flush.
	err = errors.Join(err, nc.Flush())
	return fmt.Sprint(nc.LastError()) == fmt.Sprint(earlier), err
}
