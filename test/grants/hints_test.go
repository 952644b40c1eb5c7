package grants

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// Whoever copies a suggested command that grants access gives what the task needs, and no more.
func TestHintsGrantNoMoreThanNeeded(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.GrantWorld{T: t, World: team.Start(t, cluster.Options{Accounts: []string{"shop", "empty"}, Long: true})}
	w.WriteAdminSeed(w.Admin)
	w.SetUpGroups()
	w.Want(0, "account grant shop "+w.Admin.Name)

	for _, c := range []struct {
		name  string
		check func(team.GrantWorld)
	}{
		{"read-only", checkReadOnlyHints},
		{"consumers", checkConsumerHints},
		{"restrictions", checkHintsRepeatRestrictions},
		{"rooms", checkRoomHints},
		{"temporary roles", checkTemporaryRoleHints},
		{"expiry reminders", checkExpiryHints},
		{"migration", checkMigrationHint},
		{"unconfirmed apply", checkApplyHint}, // last, because it kills a node
	} {
		t.Run(c.name, func(t *testing.T) { c.check(team.GrantWorld{World: w.In(t), T: t}) })
	}
}

var grantingHint = regexp.MustCompile(`(?m)unibusctl ((?:account grant|room add) [^\n"]*)`)

// followHint runs, as the admin, the granting command that r suggests. placeholders are pairs of a word in the hint and
// its replacement.
func followHint(w team.GrantWorld, r cluster.Result, placeholders ...string) {
	w.T.Helper()
	match := grantingHint.FindStringSubmatch(r.Stdout + r.Stderr)
	if match == nil {
		w.T.Fatalf("no granting command is suggested: %+v", r)
	}
	w.T.Log(match[0])
	w.Want(0, strings.NewReplacer(append(placeholders, "'", "")...).Replace(match[1]))
}

// wantGrant fails the test unless user's only grant has these permissions, and expires only if isTemporary is set.
func wantGrant(w team.GrantWorld, user, permissions string, isTemporary bool) {
	w.T.Helper()
	var shown struct{ User bus.UserDetail }
	team.NoError(w.T, json.Unmarshal([]byte(w.Want(0, "user show --json "+user)), &shown))
	if grants := shown.User.Grants; len(grants) != 1 || grants[0].String() != permissions || (grants[0].ExpiresAt != nil) != isTemporary {
		w.T.Errorf("%s has %v, want %q, temporary: %v", user, grants, permissions, isTemporary)
	}
}

func readOnlyOf(user string) string { return bus.ReadOnlyRights().For(bus.Handle(user)).String() }

// checkReadOnlyHints follows the hints for a user who has no grant, and no restrictions to repeat.
func checkReadOnlyHints(w team.GrantWorld) {
	for name, command := range map[string]string{"context": "account context shop", "token": "token create --account shop"} {
		person := w.AddUser(name)
		followHint(w, runAs(w, person, command))
		wantGrant(w, name, readOnlyOf(name), false /* isTemporary */)
		w.WaitForRights(team.KeyOfPerson(person), "")
		team.MustSucceed(w.T, runAs(w, person, command))
	}

	// A user has left their group, and their login is rejected.
	leaver := w.AddMember("leaver")
	w.SignIn(leaver, "staff")
	w.WaitForRights(team.KeyOfPerson(leaver), "refused")
	var diagnosis cluster.Result
	cluster.WaitFor(w.T, time.Minute, "the rejected login to be reported", func() error {
		if diagnosis = runLine(w, "user show leaver"); !grantingHint.MatchString(diagnosis.Stderr) {
			return fmt.Errorf("%+v", diagnosis)
		}
		return nil
	})
	followHint(w, diagnosis)
	wantGrant(w, "leaver", readOnlyOf("leaver"), false /* isTemporary */)

	// A workload login needs a grant.
	w.Want(0, "credential create pods")
	runLine(w, "issuer add prod https://127.0.0.1:1") // saves the issuer, but reports that its keys can't be fetched
	followHint(w, runLine(w, "workload create pods k8s --issuer prod --account shop --claim sub=pods"))
	wantGrant(w, "pods", readOnlyOf("pods"), false /* isTemporary */)

	// Nobody has an account yet.
	w.AddUser("first")
	screen, _ := runAtTerminal(w, "account show empty", "" /* input */)
	followHint(w, cluster.Result{Stdout: screen}, "USER", "first")
	wantGrant(w, "first", readOnlyOf("first"), false /* isTemporary */)

	// A user has joined without any access.
	newcomer := w.NewNewcomer(w.T)
	newcomer.Line = strings.Fields(w.Want(0, "invite create newcomer"))[1:]
	followHint(w, cluster.Result{Stdout: newcomer.Join(w.T, 0, "")}, "ACCOUNT", "shop")
	wantGrant(w, "newcomer", readOnlyOf("newcomer"), false /* isTemporary */)

	// They join again after losing their default account.
	w.Want(0, "account grant shop newcomer --full --default")
	w.Want(0, "account revoke shop newcomer --yes")
	followHint(w, cluster.Result{Stdout: newcomer.Join(w.T, 1, "")})
	wantGrant(w, "newcomer", readOnlyOf("newcomer"), false /* isTemporary */)
	newcomer.Join(w.T, 0, "")
}

// checkConsumerHints follows the hints of consumer show and consumer skip. Each must make its command work, and must
// not let the user delete the stream.
func checkConsumerHints(w team.GrantWorld) {
	ctx := w.T.Context()
	owner, err := jetstream.New(enterShop(w, w.Admin), jetstream.WithDefaultTimeout(time.Minute))
	team.NoError(w.T, err)
	stream, err := owner.CreateStream(ctx, jetstream.StreamConfig{Name: "JOBS", Subjects: []string{"jobs"}})
	team.NoError(w.T, err)
	consumer, err := stream.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: "worker", AckWait: time.Hour})
	team.NoError(w.T, err)
	_, err = owner.Publish(ctx, "jobs", []byte("stuck"))
	team.NoError(w.T, err)
	_, err = consumer.Next()
	team.NoError(w.T, err)

	for _, c := range []struct{ user, command, permissions string }{
		{"viewer", "consumer show shop/JOBS worker", readOnlyOf("viewer")},
		{"skipper", "consumer skip shop/JOBS worker 1 --yes", "preset read-stream:JOBS consume:JOBS/worker, private inbox _INBOX.skipper"},
	} {
		person := w.AddUser(c.user)
		followHint(w, runAs(w, person, c.command))
		wantGrant(w, c.user, c.permissions, true /* isTemporary */)
		team.MustSucceed(w.T, runAs(w, person, c.command))
		wantPublishing(w, person, "$JS.API.STREAM.INFO.JOBS", "$JS.API.STREAM.DELETE.JOBS")
	}
}

// checkHintsRepeatRestrictions follows the hints for which the command's flags, or a former grant, have restrictions.
func checkHintsRepeatRestrictions(w team.GrantWorld) {
	const flags = "--allow-publish orders.new --deny-subscribe >"
	const permissions = "allow publish orders.new, deny subscribe >"

	// The flags of token create, for an existing user.
	w.Want(0, "token create app --account shop")
	followHint(w, runLine(w, "token create app --account shop "+flags))
	wantGrant(w, "app", permissions, false /* isTemporary */)
	token := strings.TrimSpace(w.Want(0, "token create app --account shop "+flags))
	nc, err := w.Dial(1, nats.Token(token))
	team.NoError(w.T, err)
	nc.Close()

	// A revoked grant.
	for _, command := range []string{"token create --user app --account shop", "credential create app --replace --account shop --yes"} {
		w.Want(0, "account revoke shop app --yes")
		followHint(w, runLine(w, command))
		wantGrant(w, "app", permissions, false /* isTemporary */)
		w.Want(0, command)
	}

	// A limit on a revoked grant, which the cluster rejects.
	person := w.AddUser("limited")
	w.Want(0, "account grant shop limited "+flags)
	w.Want(0, "account revoke shop limited --yes")
	followHint(w, runLine(w, "account grant shop limited --max-connections 5"))
	w.WaitForRights(team.KeyOfPerson(person), "orders.new")
}

// wantMember fails the test unless user has, or is invited to, this role and these topics in room. The role must expire
// only if isTemporary is set.
func wantMember(w team.GrantWorld, room bus.RoomID, user string, role bus.RoomRole, topics string, isTemporary bool) {
	w.T.Helper()
	state := w.CurrentView().State()
	u, _, err := state.Find(user)
	team.NoError(w.T, err)

	m, _, _ := state.Membership(room, u.Key)
	isLive := m.Status == bus.Present || m.Status == bus.Invited
	if !isLive || m.Role != role || m.Topics.String() != topics || (m.ExpiresAt != nil) != isTemporary {
		w.T.Errorf("%s has %+v, want %s of %s, temporary: %v", user, m, role, topics, isTemporary)
	}
}

// checkRoomHints follows the hints that add a user to a room.
func checkRoomHints(w team.GrantWorld) {
	const allTopics = "all topics"
	w.Want(0, "room create ops")
	w.Want(0, "room create vault --encrypted")

	// An invitation ends with its sender's membership. Both the admin and the invited user get a hint.
	owner := w.AddUser("owner")
	w.Want(0, "room add ops owner --role owner")
	w.AddUser("guest")
	late := w.AddUser("late")
	team.MustSucceed(w.T, runAs(w, owner, "room add ops guest --role reader --expires 1h"))
	followHint(w, runLine(w, "room remove ops owner"))
	wantMember(w, "ops", "guest", bus.Reader, allTopics, true /* isTemporary */)

	w.Want(0, "room add ops owner --role owner")
	team.MustSucceed(w.T, runAs(w, owner, "room add ops late --role reader --expires 1h"))
	w.Want(0, "room remove ops owner")
	followHint(w, runAs(w, late, "room accept ops"))
	wantMember(w, "ops", "late", bus.Reader, allTopics, true /* isTemporary */)

	// A machine user's membership has ended.
	const roomFlags = "--room ops:reader --subscribe news"
	w.Want(0, "credential create ci "+roomFlags)
	w.Want(0, "room remove ops ci")
	followHint(w, runLine(w, "credential create ci --replace --yes "+roomFlags))
	wantMember(w, "ops", "ci", bus.Reader, "subscribe news", false /* isTemporary */)

	w.Want(0, "room remove ops ci")
	followHint(w, runLine(w, "room add ops ci --subscribe alerts"))
	wantMember(w, "ops", "ci", bus.Reader, "subscribe alerts", false /* isTemporary */)

	// Only an owner can add a machine user to an encrypted room.
	rejected := runLine(w, "credential create backup --room vault:reader")
	w.Want(0, "credential create backup")
	followHint(w, rejected)
	wantMember(w, "vault", "backup", bus.Reader, allTopics, false /* isTemporary */)

	w.Want(0, "credential create temp")
	w.Want(0, "room add vault temp --role reader --expires 1h")
	followHint(w, runLine(w, "credential create temp-2 --like temp"))
	wantMember(w, "vault", "temp-2", bus.Reader, allTopics, true /* isTemporary */)

	// A user can't get an encrypted room's key without being a member.
	stranger := w.AddUser("stranger")
	followHint(w, runLine(w, "room rekey vault --admit "+stranger.Key().NKey()))
	wantMember(w, "vault", "stranger", bus.Reader, allTopics, false /* isTemporary */)
}

// checkTemporaryRoleHints follows the hints that promote a temporary member, or extend their role. None may make the
// role permanent.
func checkTemporaryRoleHints(w team.GrantWorld) {
	const allTopics = "all topics"
	w.Want(0, "room create alerts --durable")

	// Only members who may write are paged.
	ntfy := httptest.NewServer(http.NotFoundHandler())
	defer ntfy.Close()
	w.AddUser("paged")
	w.Want(0, "room add alerts paged --role reader --expires 1h")
	followHint(w, runLine(w, "room pager alerts --link paged --ntfy "+ntfy.URL))
	wantMember(w, "alerts", "paged", bus.Writer, allTopics, true /* isTemporary */)

	// An owner can't be limited to some topics.
	w.AddUser("deputy")
	w.Want(0, "room add alerts deputy --role reader --subscribe news --expires 1h")
	followHint(w, runLine(w, "room add alerts deputy --role owner --expires 1h"))
	wantMember(w, "alerts", "deputy", bus.Owner, allTopics, true /* isTemporary */)

	// A permanent member's limits can't be lifted for a while, so no command is suggested.
	w.AddUser("regular")
	w.Want(0, "room add alerts regular --role reader --subscribe news")
	if r := runLine(w, "room add alerts regular --role owner --expires 1h"); r.Code != 1 || grantingHint.MatchString(r.Stderr) {
		w.T.Errorf("promoting a limited permanent member: %+v", r)
	}

	// Changing topics doesn't extend a promotion.
	w.AddUser("promoted")
	w.Want(0, "room add alerts promoted --role reader --subscribe news")
	w.Want(0, "room add alerts promoted --role writer --expires 1h")
	followHint(w, runLine(w, "room add alerts promoted --subscribe other --expires 2h"))
	wantMember(w, "alerts", "promoted", bus.Writer, "subscribe news", true /* isTemporary */)
}

// checkExpiryHints follows the reminders of a grant and a membership that will expire.
func checkExpiryHints(w team.GrantWorld) {
	visitor := w.AddUser("visitor")
	w.Want(0, "room create lobby")
	w.Want(0, "room add lobby visitor --role reader --expires 1h")
	w.Want(0, "account grant shop visitor --read-only --expires 1h")
	defer enterShop(w, visitor).Close() // only access that is in use gets a reminder

	api := w.SDK(w.T, w.Admin)
	reminders := map[bus.ExpiryKind]string{}
	cluster.WaitFor(w.T, time.Minute, "both reminders", func() error {
		attention, err := api.Attention(w.T.Context())
		for _, expiry := range attention.Expiries {
			if expiry.User == "visitor" {
				reminders[expiry.Kind] = expiry.Next
			}
		}
		if err == nil && len(reminders) != 2 {
			err = fmt.Errorf("got %v", reminders)
		}
		return err
	})

	followHint(w, cluster.Result{Stdout: reminders[bus.ExpiryOfGrant]}, "TIME", "2h")
	wantGrant(w, "visitor", readOnlyOf("visitor"), true /* isTemporary */)

	// The membership may have ended by the time that somebody acts on the reminder.
	w.Want(0, "room remove lobby visitor")
	followHint(w, cluster.Result{Stdout: reminders[bus.ExpiryOfMembership]}, "TIME", "2h")
	wantMember(w, "lobby", "visitor", bus.Reader, "all topics", true /* isTemporary */)
}

// checkMigrationHint follows the hint of migrate copy, which needs full access, but only for a while.
func checkMigrationHint(w team.GrantWorld) {
	oldServer := external.StartPlainNATS(w.T, filepath.Join(w.Bin, "nats-server"), w.WriteFile("server_name: old\n"))
	followHint(w, runAs(w, w.AddUser("mover"), "migrate copy shop --from nats://"+oldServer))
	wantGrant(w, "mover", "full", true /* isTemporary */)
}

// checkApplyHint follows the hint with which apply asks to confirm a narrower grant, after a node has failed to.
func checkApplyHint(w team.GrantWorld) {
	w.AddUser("narrowed")
	w.Want(0, "account grant shop narrowed")
	file := w.WriteFile("version: 3\naccounts: {shop: {users: {narrowed: {access: subscribe-only, expires: 2090-01-01T00:00Z}}}}")

	killAndWaitForFailover(w, 3)
	unconfirmed := runLine(w, "apply --yes "+file)
	w.StartNode(3)
	w.WaitHealthy(time.Minute)

	// The grant may have ended by the time that somebody runs the command. It must not come back permanently.
	w.Want(0, "account revoke shop narrowed --yes")
	followHint(w, unconfirmed)
	wantGrant(w, "narrowed", "subscribe-only", true /* isTemporary */)
}
