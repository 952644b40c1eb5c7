package accounts

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// Commands say what they end and what they leave behind, and the audit log says what a grant became.
func TestConsequences(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startBackupSite(t, "shop", "billing")
	for _, c := range []struct {
		name string
		run  func(consequenceWorld)
	}{
		{"the audit log has the resulting grant", consequenceWorld.testAuditedGrants},
		{"off-boarding lists all that was made or seen", consequenceWorld.testOffBoarding},
		{"commands name the tokens that they end", consequenceWorld.testEndedTokens},
		{"what a user has set up goes on", consequenceWorld.testSetUpGoesOn},
		{"a restore", consequenceWorld.testRestore},
	} {
		t.Run(c.name, func(t *testing.T) { c.run(consequenceWorld{loginWorld{s.In(t), t}, s}) })
	}
}

type consequenceWorld struct {
	loginWorld
	site *backupSite
}

// run runs a command line as p, which must succeed.
func (w consequenceWorld) run(p *team.Person, format string, args ...any) cluster.Result {
	w.t.Helper()
	r := w.as(p, strings.Fields(fmt.Sprintf(format, args...))...)
	wantOutput(w.t, r, 0)
	return r
}

// wantText fails the test unless text has each of words. A leading ! asks for the opposite.
func (w consequenceWorld) wantText(text string, words ...string) {
	w.t.Helper()
	for _, word := range words {
		if rest, isAbsent := strings.CutPrefix(word, "!"); strings.Contains(strings.Join(strings.Fields(text), " "), rest) == isAbsent {
			w.t.Errorf("want %q in:\n%s", word, text)
		}
	}
}

// decline runs a command line in a terminal, answers its question with no, and returns the screen.
func (w consequenceWorld) decline(line string) string {
	w.t.Helper()
	cmd := w.CLICommand(nil)
	cmd.Path, cmd.Args = "/usr/bin/script", []string{"script", "-qec", cmd.Path + " " + line, "/dev/null"}
	cmd.Stdin = strings.NewReader("n\n")
	screen, _ := cmd.CombinedOutput() // the screen tells
	before, after, _ := strings.Cut(string(screen), "[y/N]")
	w.wantText(after, "nothing was changed")
	return before
}

// waitForOutcome waits until the newest outcome of an action has this detail.
func (w consequenceWorld) waitForOutcome(filter, want string) {
	w.t.Helper()
	cluster.WaitFor(w.t, patience, "the outcome of "+filter, func() error {
		var out struct{ Records []bus.AuditRecord }
		decode(w.t, w.run(w.Admin, "audit list --json --action %s", filter).Stdout, &out)
		var newest bus.AuditRecord
		for _, r := range out.Records {
			if r.Kind == bus.AuditOutcome && !r.At.Before(newest.At) {
				newest = r
			}
		}
		if newest.Detail != want {
			return fmt.Errorf("it says %q, want %q", newest.Detail, want)
		}
		return nil
	})
}

func (w consequenceWorld) testAuditedGrants() {
	w.granted("narrow", "--subscribe-only")
	w.granted("wide", "--subscribe-only")
	w.run(w.Admin, "account grant shop narrow --deny-subscribe audit.>")
	w.waitForOutcome("account.grant --user narrow", "account shop, deny publish >, deny subscribe $JS.> $KV.> $O.> _INBOX.> \"> >\" audit.>; narrower")
	r := w.run(w.Admin, "account grant shop wide --full --deny-subscribe audit.> --max-connections 5")
	w.wantText(r.Stderr, "Removed from the grant: subscribe-only.", "Added to the grant: deny subscribe audit.>, at most 5 connections.")
	w.waitForOutcome("account.grant --user wide", "account shop, deny subscribe audit.>, at most 5 connections; wider; narrower")

	var patterns []string
	for n := range 300 {
		patterns = append(patterns, fmt.Sprintf("orders.region-%03d.>", n))
	}
	flags := "--allow-publish " + strings.Join(patterns, " --allow-publish ")
	w.run(w.Admin, "account grant shop wide %s", flags)
	w.run(w.Admin, "--direct account grant shop wide --expires 2090-01-02T03:04:05Z")
	want := "account shop, allow publish " + strings.Join(patterns, " ") + ", deny subscribe audit.>, at most 5 connections, until 2090-01-02T03:04:05Z; narrower"
	w.waitForOutcome("account.grant --user wide", want)
	w.waitForOutcome("account.grant --user wide --access", want)
	w.run(w.Admin, "user set wide --expires 2091-01-02T03:04:05Z")
	w.waitForOutcome("user.set --user wide", "expiry 2091-01-02T03:04:05Z")
	w.run(w.Admin, "audit verify")
}

// addAdmin adds an admin without an expiry.
func (w consequenceWorld) addAdmin(name string) *team.Person {
	p := w.AddUser(name)
	w.run(w.Admin, "user set %s --role admin", name)
	return p
}

// createInvite returns the ID of a new invite.
func (w consequenceWorld) createInvite(p *team.Person, flags string) string {
	var out struct{ Invite struct{ ID string } }
	decode(w.t, w.run(p, "invite create --json %s", flags).Stdout, &out)
	return out.Invite.ID
}

func (w consequenceWorld) testOffBoarding() {
	first := w.addAdmin("ann")
	w.run(first, "room create ops --durable")
	w.run(first, "credential create ci --role admin")
	w.run(first, "credential create handed-over")
	w.run(w.Admin, "credential create handed-over --replace --yes")
	_, token := w.token(first, "--account", "shop", "--user", "bot")
	w.run(first, "hook create ops --name posts")
	w.run(first, "hook create ops --name reads --read")
	taken := w.createInvite(first, "--uses 5 --handles web-* --room ops --expires 90d")
	renewed := w.createInvite(first, "--uses 5 --handles db-* --room ops --expires 90d")
	w.run(w.Admin, "invite take-over %s", taken)
	w.run(w.Admin, "invite renew %s --yes", renewed)

	// All of that was made with an earlier key.
	ann := team.NewPerson(w.t, "ann")
	r := w.run(w.Admin, "user rotate ann --sign-pub %s --yes", ann.Key().NKey())
	w.wantText(r.Stderr, "credential create ci --replace", "read token reads of room ops, which stays valid")
	w.run(ann, "credential create orders --account shop")
	once := w.createInvite(ann, "--handle zoe")
	own := w.createInvite(ann, "--uses 5 --handles app-* --room ops --expires 90d")
	left := []string{
		"machine ci (admin)", "unibusctl credential create ci --replace", "unibusctl credential create orders --replace",
		"unibusctl token revoke " + token, "unibusctl invite renew " + taken, "!handed-over", "!" + renewed,
	}
	hooks := []string{"hook renew ops posts", "hook renew ops reads"}

	r = w.run(w.Admin, "user revoke ann --dry-run")
	w.wantText(r.Stderr, left...)
	w.wantText(r.Stderr, "Ends permanently: their invite "+once, "Ends permanently: their invite "+own)
	w.wantText(r.Stdout, "!credential", "!"+token)
	screen := w.decline("user revoke ann")
	w.wantText(screen, left...)
	w.wantText(screen, hooks...)

	w.run(w.Admin, "account grant shop ann")
	w.wantText(w.run(w.Admin, "user set ann --quota 2").Stderr, "!WARNING")
	r = w.run(w.Admin, "user set ann --expires 30d")
	w.wantText(r.Stderr, left...)
	w.wantText(r.Stderr, "Ends when their access expires: their invite "+own, "!"+once)
	w.wantText(r.Stdout, hooks...)
	r = w.run(w.Admin, "account revoke shop ann --yes")
	w.wantText(r.Stderr, "credential create orders --replace", "credential create ci --replace", "token revoke "+token, "!"+taken)

	r = w.as(w.Admin, "user", "revoke", "ann", "--yes")
	wantOutput(w.t, r, 4)
	w.wantText(r.Stderr, left...)
	w.wantText(r.Stdout, hooks...)
	w.wantText(r.Stdout, once, own, "!credential")
	w.run(w.Admin, "hook revoke ops posts --yes")
	w.run(w.Admin, "hook revoke ops reads --yes")
	var again bus.Change
	decode(w.t, w.run(w.Admin, "--direct user revoke ann --known-secrets keep --yes --json").Stdout, &again)
	if l := again.Consequences.Left; len(l.Keys) != 2 || len(l.Tokens) != 1 || len(l.Invites) != 1 || len(l.Hooks) != 0 || len(again.Tokens) != 1 {
		w.t.Errorf("a repeated revoke leaves %+v", l)
	}
	// The commands that it names empty the list.
	for _, line := range []string{"credential create ci --replace", "credential create orders --replace", "token revoke " + token, "invite renew " + taken} {
		w.run(w.Admin, "%s --yes", line)
	}
	w.wantText(w.run(w.Admin, "user revoke ann --yes").Stderr, "!WARNING")

	// A demotion lists the same, and the former admin learns nothing about the machine.
	bob := w.addAdmin("bob")
	w.run(bob, "credential create nightly")
	w.wantText(w.run(w.Admin, "user set bob --role member").Stderr, "credential create nightly --replace")
	file := filepath.Join(w.t.TempDir(), "access.yaml")
	noError(w.t, os.WriteFile(file, []byte("users: {bob: {role: member}}\n"), 0o600))
	w.run(w.Admin, "user set bob --role admin")
	w.wantText(w.run(w.Admin, "apply %s --yes --json", file).Stdout, `"left": { "keys": [`, `"handle": "nightly"`)
	w.run(w.Admin, "user set bob --role admin")
	w.wantText(w.run(w.Admin, "apply %s --yes", file).Stderr, "credential create nightly --replace")
	w.wantText(w.run(w.Admin, "user suspend bob").Stderr, "credential create nightly --replace")
	w.wantText(w.run(w.Admin, "user resume bob").Stderr, "!nightly")
	w.wantText(string(w.API(1, bob).Want(w.t, 200, "GET", "/v1/users/bob/credentials", nil).Body), "!nightly")
	w.wantText(w.run(bob, "user rotate bob --sign-pub %s --yes --json", record.RandomPublicKey().NKey()).Stdout, "!nightly")
}

func (w consequenceWorld) testEndedTokens() {
	for n, c := range []struct{ line, action, detail string }{
		{"user set %s --machine=false", "user.set", "machine false; "},
		{"user suspend %s", "user.suspend", ""},
		{"user revoke %s", "user.revoke", ""},
		{"account revoke shop %s", "account.revoke", "account shop; "},
		{"credential create %s --replace", "", ""},
		{"user rotate %s --sign-pub " + record.RandomPublicKey().NKey(), "", ""},
	} {
		name := fmt.Sprintf("program%d", n)
		line := fmt.Sprintf(c.line, name)
		w.run(w.Admin, "credential create %s --account shop", name)
		secret, id := w.token(w.Admin, "--account", "shop", "--user", name)
		says := fmt.Sprintf("Ends permanently: login token %s of %s for account shop.", id, name)
		if c.action == "user.set" {
			w.wantText(w.run(w.Admin, "%s --dry-run", line).Stderr, says)
		}
		if asks := c.action != "user.set" && c.action != "user.suspend"; asks {
			w.wantText(w.decline(line), says)
			line += " --yes"
		}
		w.login(1, tokenOf(secret))
		r := w.run(w.Admin, "%s", line)
		w.wantText(r.Stderr, says)
		w.wantText(r.Stdout, "!"+id)
		w.wantRefused("the token after "+line, tokenOf(secret))
		if c.action != "" {
			w.waitForOutcome(c.action+" --user "+name, c.detail+"ended tokens "+id)
		}
	}
}

func (w consequenceWorld) testSetUpGoesOn() {
	const note = "that the user created in account shop"
	dev := w.granted("dev")
	nc, err := w.Dial(1, nats.Nkey(dev.Key().NKey(), dev.Sign), nats.Token("APP_shop"))
	noError(w.t, err)
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(patience))
	noError(w.t, err)
	_, err = js.CreateStream(w.t.Context(), jetstream.StreamConfig{
		Name: "copy", Subjects: []string{"secret.>"}, RePublish: &jetstream.RePublish{Source: "secret.>", Destination: "public.>"},
	})
	noError(w.t, err)
	w.wantText(w.run(w.Admin, "account grant shop dev --max-connections 9").Stderr, "!"+note)
	w.wantText(w.run(w.Admin, "account grant shop dev --deny-subscribe secret.>").Stderr, note)
	w.wantText(w.run(w.Admin, "account grant shop dev --full").Stderr, "!"+note)
	w.wantText(w.run(w.Admin, "user revoke dev --yes").Stderr, note)

	bot := w.site.enter(w.t, 2, "shop")
	copies, err := bot.Conn().SubscribeSync("public.>")
	noError(w.t, err)
	cluster.WaitFor(w.t, patience, "the revoked user's stream to republish", func() error {
		_, err := bot.Publish(w.t.Context(), "secret.plan", nil)
		if err == nil {
			_, err = copies.NextMsg(time.Second)
		}
		return err
	})
	noError(w.t, bot.DeleteStream(w.t.Context(), "copy"))
}

// testRestore follows the manual for a key that was replaced after the backup, and for an admin who has left since.
func (w consequenceWorld) testRestore() {
	carl := w.addAdmin("carl")
	w.run(carl, "credential create deploy --role admin")
	w.run(carl, "credential create retired")
	old, replacement := w.granted("worker"), team.NewPerson(w.t, "worker")
	w.site.want(w.t, 0, w.site.create("before"))
	w.run(w.Admin, "user rotate worker --sign-pub %s --yes", replacement.Key().NKey())
	w.waitForOutcome("user.rotate --user worker", "to "+replacement.Key().NKey())

	w.site.loseAllDisks(w.t)
	revoked := []string{"--revoked", "carl", "--revoked", "retired", "--revoked", old.Key().NKey()}
	for _, flags := range [][]string{append([]string{"--dry-run"}, revoked...), revoked} {
		r := w.site.want(w.t, 0, w.site.restore("before", flags...))
		w.wantText(r.Stderr, "carl has created the key of the machine deploy (admin)", "credential create deploy --replace", "!retired")
	}
	w.run(w.Admin, "user rotate %s --sign-pub %s --yes", old.Key().NKey(), replacement.Key().NKey())
	w.wantRefused("the replaced key", keyInShop(old))
	w.wantAccount("APP_shop", "the new key", keyInShop(replacement))
}
