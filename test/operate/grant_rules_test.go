package operate

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/change"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A command changes only what it names of a grant, and no expiry or change of groups widens one. The servers decide what a user has.
func TestGrantRules(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Accounts: []string{"shop"}, Lease: cluster.ShortLease, Long: true})
	w.WriteAdminSeed(w.Admin)
	grantWorld{w, t}.setUpGroups()
	for _, c := range []struct {
		name  string
		check func(grantWorld)
	}{
		{"a short grant over a revoke", grantWorld.checkShortGrantOverRevoke},
		{"a short grant over a lasting one", grantWorld.checkShortGrantOverLasting},
		{"a short grant over a group's", grantWorld.checkShortGrantOverGroup},
		{"a limited member", grantWorld.checkLimitedMember},
		{"a replaced credential", grantWorld.checkReplacedCredential},
		{"a limited host", grantWorld.checkLimitedHost},
		{"a temporary admin", grantWorld.checkTemporaryAdmin},
		{"other events", grantWorld.checkGrantsOutlastEvents},
	} {
		t.Run(c.name, func(t *testing.T) { c.check(grantWorld{&world{w.In(t)}, t}) })
	}
}

// grantWorld is a cluster with the account shop, which the single sign-on group dev has.
type grantWorld struct {
	*world
	t *testing.T
}

// want runs a command, which must end with code and print each of words. It returns stdout.
func (w grantWorld) want(code int, line string, words ...string) string {
	w.t.Helper()
	r := team.RetryCommand(func() cluster.Result { return w.CLI(strings.Fields(line)...) })
	isMissing := func(word string) bool { return !strings.Contains(r.Stdout+r.Stderr, word) }
	if r.Code != code || slices.ContainsFunc(words, isMissing) {
		w.t.Fatalf("unibusctl %s: want exit code %d and %q: %+v", line, code, words, r)
	}
	return r.Stdout
}

func (w grantWorld) writeFile(text string) string {
	w.t.Helper()
	file := filepath.Join(w.t.TempDir(), "file")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		w.t.Fatal(err)
	}
	return file
}

// setUpGroups configures single sign-on. The provider has nothing to do, because signIn makes the tokens.
func (w grantWorld) setUpGroups() {
	w.t.Helper()
	provider := httptest.NewServer(http.NotFoundHandler())
	w.t.Cleanup(provider.Close)
	full := []bus.AccountAccess{{Account: "shop", AccountRights: bus.AccountRights{Mode: bus.AccountFull}}}
	w.Must(change.SetSSO(w.t.Context(), w.Store, bus.SSOSettings{
		Issuer: provider.URL, Client: "unibus", Lasts: 86400, SignIn: 86400,
		Groups: []bus.SSOGroup{{Group: "dev", Rooms: []bus.InvitedRoom{}, Accounts: full}, {Group: "staff", Rooms: []bus.InvitedRoom{}}},
	}))
}

func (w grantWorld) issuer() string {
	sso, _ := access.SSO(w.View.State())
	return sso.Issuer
}

func (w grantWorld) giveGroup(rights string) {
	w.t.Helper()
	const file = "version: 3\nsso: {issuer: %q, client: unibus, groups: {dev: {}, staff: {}}}\naccounts: {shop: {groups: {dev: %s}}}\n"
	w.want(0, "apply --yes "+w.writeFile(fmt.Sprintf(file, w.issuer(), rights)))
}

// signIn does what a node does with a verified token of the provider.
func (w grantWorld) signIn(p *team.Person, groups ...string) {
	w.t.Helper()
	token := access.Token{Issuer: w.issuer(), Client: "unibus", Subject: p.Name, Name: p.Name, At: time.Now(), SignedIn: time.Now(), Groups: groups}
	w.Must(change.SignIn(w.t.Context(), w.Store, token, p.Key(), "", false))
}

func (w grantWorld) addMember(name string) *team.Person {
	w.t.Helper()
	p := w.AddUser(name)
	w.signIn(p, "dev", "staff")
	return p
}

func keyOfPerson(p *team.Person) nats.Option { return nats.Nkey(p.Key().NKey(), p.Sign) }

// waitForRights waits until a login may publish to exactly want of the subjects orders.new, orders.cancel and payments.new, or
// until it is "refused".
func (w grantWorld) waitForRights(key nats.Option, want string) {
	w.t.Helper()
	cluster.WaitFor(w.t, time.Minute, fmt.Sprintf("the rights to be %q", want), func() error {
		got, err := w.tryPublishing(key)
		if err == nil && got != want {
			err = fmt.Errorf("they are %q", got)
		}
		return err
	})
}

const allSubjects = "orders.new orders.cancel payments.new"

func (w grantWorld) tryPublishing(key nats.Option) (string, error) {
	nc, err := w.Dial(1, key, nats.Token("APP_shop"), nats.NoReconnect(), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	if errors.Is(err, nats.ErrAuthorization) {
		return "refused", nil
	} else if err != nil {
		return "", err
	}
	defer nc.Close()
	var allowed []string
	for subject := range strings.FieldsSeq(allSubjects) {
		if err := errors.Join(nc.Publish(subject, nil), nc.Flush()); err != nil {
			return "", err
		}
		if !strings.Contains(fmt.Sprint(nc.LastError()), subject) {
			allowed = append(allowed, subject)
		}
	}
	return strings.Join(allowed, " "), nil
}

// expireGrant moves the expiry of a user's grant to a moment from now, so that no check before it depends on the machine's speed.
func (w grantWorld) expireGrant(user, flags string) {
	w.t.Helper()
	w.want(0, "account grant shop "+user+" --expires 5s "+flags)
}

func (w grantWorld) checkShortGrantOverRevoke() {
	ann := w.addMember("ann")
	w.want(0, "account revoke shop ann --yes")
	w.want(0, "account grant shop ann --allow-publish orders.new --expires 1h")
	w.waitForRights(keyOfPerson(ann), "orders.new")
	w.expireGrant("ann", "")
	w.waitForRights(keyOfPerson(ann), "refused")
	cluster.WaitFor(w.t, 2*time.Minute, "the expiry to be recorded", func() error {
		if u, _, _ := w.View.State().User(ann.Key()); !slices.ContainsFunc(u.AccountGrants(), func(g bus.AccountGrant) bool { return g.EndedAt != nil }) {
			return errors.New("it is not")
		}
		return nil
	})
	w.signIn(ann, "dev")
	w.waitForRights(keyOfPerson(ann), "refused")

	w.want(2, "account grant shop ann --follow-groups --full", "excludes")
	w.want(1, "account grant shop admin --follow-groups", "does not use single sign-on")
	w.want(0, "account grant shop ann --follow-groups", "to ann: full", "loses it with the group")
	w.waitForRights(keyOfPerson(ann), allSubjects)
}

func (w grantWorld) checkShortGrantOverLasting() {
	bob := w.AddUser("bob")
	w.want(0, "account grant shop bob --allow-publish orders.>")
	token := strings.TrimSpace(w.want(0, "token create --account shop --identity "+bob.SeedFile(w.t)))
	w.want(0, "account grant shop bob --full --expires 1h", "bob has: allow publish orders.>")
	w.want(0, "account grant shop bob --deny-publish orders.cancel")
	w.waitForRights(keyOfPerson(bob), "orders.new payments.new")
	nc, err := w.Dial(2, nats.Token(token), nats.NoReconnect())
	if err != nil {
		w.t.Fatal(err)
	}
	defer nc.Close()
	w.expireGrant("bob", "")
	cluster.WaitFor(w.t, time.Minute, "the connection with the wider rights to end", func() error {
		if !nc.IsClosed() {
			return errors.New("it is open")
		}
		return nil
	})
	w.waitForRights(keyOfPerson(bob), "orders.new")
	if tokens := w.want(0, "token list --user bob --json"); strings.Contains(tokens, `"ended"`) {
		w.t.Errorf("the token has ended with the exception: %s", tokens)
	}
	w.want(0, "account grant shop bob --expires 5s", "has no access")
	w.waitForRights(keyOfPerson(bob), "refused")
}

func (w grantWorld) checkShortGrantOverGroup() {
	cat := w.addMember("cat")
	w.want(0, "account grant shop cat --subscribe-only --expires 1h", "loses it with the group", "cat has: full, through a group")
	w.waitForRights(keyOfPerson(cat), "")
	w.signIn(cat, "staff")
	w.waitForRights(keyOfPerson(cat), "refused")

	w.signIn(cat, "dev")
	w.want(0, "account grant shop cat --full --allow-publish orders.new --expires never", "does not end with their single sign-on group")
	w.expireGrant("cat", "--allow-publish payments.new")
	w.waitForRights(keyOfPerson(cat), "orders.new")
	w.want(0, "account grant shop cat --expires 1h", "cat has: allow publish orders.new, through a group")
}

func (w grantWorld) checkLimitedMember() {
	dan := w.addMember("dan")
	w.want(0, "account grant shop dan --deny-publish orders.cancel", "loses it with the group")
	w.waitForRights(keyOfPerson(dan), "orders.new payments.new")
	w.giveGroup("{publish: {allow: [orders.>]}}")
	w.waitForRights(keyOfPerson(dan), "orders.new")
	w.giveGroup("full")
	w.waitForRights(keyOfPerson(dan), "orders.new payments.new")
	w.signIn(dan, "staff")
	w.waitForRights(keyOfPerson(dan), "refused")
	w.signIn(dan, "dev")
	w.waitForRights(keyOfPerson(dan), "orders.new payments.new")

	w.want(0, "account grant shop dan --max-connections 1", "at most 1 connection", "loses it with the group")
	var open []*nats.Conn
	cluster.WaitFor(w.t, time.Minute, "a second connection to be closed", func() error {
		nc, err := w.Dial(1, keyOfPerson(dan), nats.Token("APP_shop"), nats.NoReconnect())
		if err == nil {
			w.t.Cleanup(nc.Close)
			open = append(open, nc)
		}
		if err == nil || len(open) == 0 {
			return fmt.Errorf("%d are open, and the last login gave %w", len(open), err)
		}
		return nil
	})
	w.want(0, "--direct account grant shop dan --follow-groups")
	w.waitForRights(keyOfPerson(dan), allSubjects)
	w.want(0, "audit list --action account.grant", "follow groups")
}

func (w grantWorld) keyOfCredential(text string) nats.Option {
	w.t.Helper()
	c, err := sdk.ParseCredential([]byte(text))
	if err != nil {
		w.t.Fatal(err)
	}
	return nats.Nkey(c.Identity.Key().NKey(), c.Identity.Sign)
}

func (w grantWorld) checkReplacedCredential() {
	w.want(0, "room create builds")
	w.want(0, "credential create ci --room builds:reader --account shop --allow-publish orders.>")
	next := w.want(0, "credential create ci --replace --yes --room builds --account shop --deny-publish orders.cancel",
		"allow publish orders.>, deny publish orders.cancel")
	w.waitForRights(w.keyOfCredential(next), "orders.new")
	w.waitInRooms(w.t, "ci", "builds:reader")
	next = w.want(0, "credential create ci --replace --yes --room builds:writer --account shop --full")
	w.waitForRights(w.keyOfCredential(next), allSubjects)
	w.waitInRooms(w.t, "ci", "builds:writer")

	web := w.want(0, "credential create web --account shop")
	w.want(0, "account grant shop web --default")
	w.want(1, "credential create web --replace --yes --room builds", "default account")
	w.waitForRights(w.keyOfCredential(web), allSubjects)
}

func (w grantWorld) checkLimitedHost() {
	for i, limit := range []string{"--deny-subscribe >", "--allow-subscribe _INBOX.>"} {
		var made struct{ Join string }
		out := w.want(0, fmt.Sprintf("invite create --json --uses 2 --handles h%d-* --account shop --default --allow-publish orders.new %s", i, limit))
		if err := json.Unmarshal([]byte(out), &made); err != nil {
			w.t.Fatal(err)
		}
		host := &newcomer{w.world, w.t.TempDir(), strings.Fields(made.Join)[1:]}
		handle := fmt.Sprintf("h%d-a", i)
		host.join(w.t, 0, "is now connected", "--handle", handle)
		text, err := os.ReadFile(filepath.Join(host.home, ".config", "nats", "context", "unibus-"+handle+".json"))
		if err != nil || strings.Contains(string(text), "_INBOX_") || strings.Contains(string(text), "jetstream_api_prefix") {
			w.t.Errorf("the host's context is not one for an account: %s, %v", text, err)
		}
	}
}

func (w grantWorld) checkTemporaryAdmin() {
	asTess := " --identity " + w.AddUser("tess").SeedFile(w.t)
	w.want(0, "user set tess --role admin --expires 2h --yes")
	w.want(1, "credential create job --account shop --expires 30d"+asTess, "cannot last longer")
	job := w.want(0, "credential create job --account shop"+asTess, "with your own access")
	w.want(1, "credential create job --replace --yes --expires never"+asTess, "cannot last longer")
	w.waitForRights(w.keyOfCredential(job), allSubjects)
	w.want(0, "credential create job --replace --yes --expires 1h"+asTess)

	w.addMember("eve")
	w.want(0, "account grant shop eve --subscribe-only"+asTess)
	w.want(1, "account grant shop eve --follow-groups"+asTess, "cannot grant access beyond")
	w.want(0, "account grant shop eve --full --expires 1h"+asTess, "eve has: subscribe-only, through a group")
}

// checkGrantsOutlastEvents ends with the loss of all disks.
func (w grantWorld) checkGrantsOutlastEvents() {
	w.addMember("fay")
	gus := w.AddUser("gus")
	w.want(0, "account grant shop fay --deny-publish orders.cancel")
	w.want(0, "account grant shop gus --allow-publish orders.new")
	w.want(0, "account grant shop gus --full --expires 1h")
	seed := filepath.Join(w.t.TempDir(), "fay.nk")
	var identity struct{ NKey string }
	if err := json.Unmarshal([]byte(w.want(0, "identity new --json --out "+seed)), &identity); err != nil {
		w.t.Fatal(err)
	}
	fay, err := nats.NkeyOptionFromSeed(seed)
	if err != nil {
		w.t.Fatal(err)
	}
	wantUnchanged := func() {
		w.t.Helper()
		w.waitForRights(fay, "orders.new payments.new")
		w.waitForRights(keyOfPerson(gus), allSubjects)
		w.want(0, "user show fay", "through a group, limited")
		w.want(0, "user show gus", "then allow publish orders.new")
	}

	w.want(0, "user rotate fay --yes --sign-pub "+identity.NKey)
	w.want(0, "user suspend fay --yes")
	w.waitForRights(fay, "") // a suspended user may wait for the resume
	w.want(0, "user resume fay")
	wantUnchanged()

	file := w.writeFile(w.want(0, "access export"))
	w.want(0, "apply --check "+file)
	w.want(0, "apply --prune --yes "+file)
	wantUnchanged()

	dir := w.t.TempDir()
	key, backup := filepath.Join(dir, "key"), filepath.Join(dir, "backup")
	restore := "--direct restore " + backup + " --yes --age-identity " + key
	w.want(0, "backup key --out "+key)
	w.want(0, "--direct backup create --out "+backup+" --recipients-file "+key+".pub")
	w.want(0, "account grant shop gus --full --expires never")
	w.want(0, "account grant shop gus --allow-publish orders.>")
	w.want(0, "account grant shop gus --full --expires 30m")
	if r := w.CLI(strings.Fields(restore + " --merge")...); !strings.Contains(r.Stdout+r.Stderr, "gus has more in account shop") {
		w.t.Errorf("restore --merge does not name the wider grant that follows: %+v", r)
	}
	for _, i := range w.Nodes() {
		w.Kill(i)
		if err := os.RemoveAll(filepath.Join(w.NodeDir(i), "state")); err != nil {
			w.t.Fatal(err)
		}
	}
	for _, i := range w.Nodes() {
		w.StartNode(i)
	}
	w.WaitHealthy(2 * time.Minute)
	w.want(0, restore)
	wantUnchanged()
}
