package grants

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	sdk "unibus.internal/bus/client"
	"unibus.internal/internal/control/record"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// A command changes only what it names of a grant, and no expiry or change of groups widens one. The servers decide what a user has.
func TestGrantRules(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.Start(t, cluster.Options{Accounts: []string{"shop"}, Long: true})
	w.WriteAdminSeed(w.Admin)
	team.GrantWorld{World: w, T: t}.SetUpGroups()
	for _, c := range []struct {
		name  string
		check func(team.GrantWorld)
	}{
		{"a short grant over a revoke", checkShortGrantOverRevoke},
		{"a short grant over a lasting one", checkShortGrantOverLasting},
		{"a short grant over a group's", checkShortGrantOverGroup},
		{"a limited member", checkLimitedMember},
		{"a replaced credential", checkReplacedCredential},
		{"a limited host", checkLimitedHost},
		{"a temporary admin", checkTemporaryAdmin},
		{"other events", checkGrantsOutlastEvents},
	} {
		t.Run(c.name, func(t *testing.T) { c.check(team.GrantWorld{World: w.In(t), T: t}) })
	}
}

func giveGroup(w team.GrantWorld, rights string) {
	w.T.Helper()
	const file = "version: 3\nsso: {issuer: %q, client: unibus, groups: {dev: {}, staff: {}}}\naccounts: {shop: {groups: {dev: %s}}}\n"
	w.Want(0, "apply --yes "+w.WriteFile(fmt.Sprintf(file, w.Issuer(), rights)))
}

// expireGrant moves the expiry of a user's grant to a moment from now, so that no check before it depends on the machine's speed.
func expireGrant(w team.GrantWorld, user, flags string) {
	w.T.Helper()
	w.Want(0, "account grant shop "+user+" --expires 5s "+flags)
}

func checkShortGrantOverRevoke(w team.GrantWorld) {
	ann := w.AddMember("ann")
	w.Want(0, "account revoke shop ann --yes")
	w.Want(0, "account grant shop ann --full --allow-publish orders.new --expires 1h")
	w.WaitForRights(team.KeyOfPerson(ann), "orders.new")
	expireGrant(w, "ann", "")
	w.WaitForRights(team.KeyOfPerson(ann), "refused")
	cluster.WaitFor(w.T, 2*time.Minute, "the expiry to be recorded", func() error {
		if u, _, _ := w.View.State().User(ann.Key()); !slices.ContainsFunc(u.AccountGrants(), func(g record.AccountGrant) bool { return g.EndedAt != nil }) {
			return errors.New("it is not")
		}
		return nil
	})
	w.SignIn(ann, "dev")
	w.WaitForRights(team.KeyOfPerson(ann), "refused")

	w.Want(2, "account grant shop ann --follow-groups --full", "can't be combined")
	w.Want(1, "account grant shop admin --follow-groups", "does not use single sign-on")
	w.Want(0, "account grant shop ann --follow-groups", "to ann: full", "loses it with the group")
	w.WaitForRights(team.KeyOfPerson(ann), team.ShopSubjects)
}

func checkShortGrantOverLasting(w team.GrantWorld) {
	bob := w.AddUser("bob")
	w.Want(0, "account grant shop bob --full --allow-publish orders.>")
	token := strings.TrimSpace(w.Want(0, "token create --account shop --identity "+bob.SeedFile(w.T)))
	w.Want(0, "account grant shop bob --full --expires 1h", "user bob will have these permissions: allow publish orders.>")
	w.Want(0, "account grant shop bob --deny-publish orders.cancel")
	w.WaitForRights(team.KeyOfPerson(bob), "orders.new payments.new")
	nc, err := w.Dial(2, nats.Token(token), nats.NoReconnect())
	if err != nil {
		w.T.Fatal(err)
	}
	defer nc.Close()
	expireGrant(w, "bob", "")
	cluster.WaitFor(w.T, time.Minute, "the connection with the wider rights to end", func() error {
		if !nc.IsClosed() {
			return errors.New("it is open")
		}
		return nil
	})
	w.WaitForRights(team.KeyOfPerson(bob), "orders.new")
	if tokens := w.Want(0, "token list --user bob --json"); strings.Contains(tokens, `"ended"`) {
		w.T.Errorf("the token has ended with the exception: %s", tokens)
	}
	w.Want(0, "account grant shop bob --expires 5s", "has no access")
	w.WaitForRights(team.KeyOfPerson(bob), "refused")
}

func checkShortGrantOverGroup(w team.GrantWorld) {
	cat := w.AddMember("cat")
	w.Want(0, "account grant shop cat --subscribe-only --expires 1h", "loses it with the group", "user cat will have these permissions: full, through a group")
	w.WaitForRights(team.KeyOfPerson(cat), "")
	w.SignIn(cat, "staff")
	w.WaitForRights(team.KeyOfPerson(cat), "refused")

	w.SignIn(cat, "dev")
	w.Want(0, "account grant shop cat --full --allow-publish orders.new --expires never", "does not end with their single sign-on group")
	expireGrant(w, "cat", "--allow-publish payments.new")
	w.WaitForRights(team.KeyOfPerson(cat), "orders.new")
	w.Want(0, "account grant shop cat --expires 1h", "user cat will have these permissions: allow publish orders.new, through a group")
}

func checkLimitedMember(w team.GrantWorld) {
	dan := w.AddMember("dan")
	w.Want(0, "account grant shop dan --deny-publish orders.cancel", "loses it with the group")
	w.WaitForRights(team.KeyOfPerson(dan), "orders.new payments.new")
	giveGroup(w, "{publish: {allow: [orders.>]}}")
	w.WaitForRights(team.KeyOfPerson(dan), "orders.new")
	giveGroup(w, "full")
	w.WaitForRights(team.KeyOfPerson(dan), "orders.new payments.new")
	w.SignIn(dan, "staff")
	w.WaitForRights(team.KeyOfPerson(dan), "refused")
	w.SignIn(dan, "dev")
	w.WaitForRights(team.KeyOfPerson(dan), "orders.new payments.new")

	w.Want(0, "account grant shop dan --max-connections 1", "at most 1 connection", "loses it with the group")
	var open []*nats.Conn
	cluster.WaitFor(w.T, time.Minute, "a second connection to be closed", func() error {
		nc, err := w.Dial(1, team.KeyOfPerson(dan), nats.Token("APP_shop"), nats.NoReconnect())
		if err == nil {
			w.T.Cleanup(nc.Close)
			open = append(open, nc)
		}
		if err == nil || len(open) == 0 {
			return fmt.Errorf("%d are open, and the last login gave %w", len(open), err)
		}
		return nil
	})
	w.Want(0, "--direct account grant shop dan --follow-groups")
	w.WaitForRights(team.KeyOfPerson(dan), team.ShopSubjects)
	w.Want(0, "audit list --action account.grant", "follow groups")
}

func keyOfCredential(w team.GrantWorld, text string) nats.Option {
	w.T.Helper()
	c, err := sdk.ParseCredential([]byte(text))
	if err != nil {
		w.T.Fatal(err)
	}
	return nats.Nkey(c.Identity.Key().NKey(), c.Identity.Sign)
}

func checkReplacedCredential(w team.GrantWorld) {
	w.Want(0, "room create builds")
	w.Want(0, "credential create ci --room builds:reader --account shop --full --allow-publish orders.>")
	next := w.Want(0, "credential create ci --replace --yes --room builds --account shop --deny-publish orders.cancel",
		"allow publish orders.>, deny publish orders.cancel")
	w.WaitForRights(keyOfCredential(w, next), "orders.new")
	w.WaitInRooms(w.T, "ci", "builds:reader")
	next = w.Want(0, "credential create ci --replace --yes --room builds:writer --account shop --full")
	w.WaitForRights(keyOfCredential(w, next), team.ShopSubjects)
	w.WaitInRooms(w.T, "ci", "builds:writer")

	web := w.Want(0, "credential create web --account shop")
	w.Want(0, "account grant shop web --default")
	w.Want(1, "credential create web --replace --yes --room builds", "default account")
	w.WaitForRights(keyOfCredential(w, web), team.ShopSubjects)
}

func checkLimitedHost(w team.GrantWorld) {
	for i, limit := range []string{"--deny-subscribe >", "--allow-subscribe _INBOX.>"} {
		var made struct{ Join string }
		out := w.Want(0, fmt.Sprintf("invite create --json --uses 2 --handles h%d-* --account shop --default --allow-publish orders.new %s", i, limit))
		if err := json.Unmarshal([]byte(out), &made); err != nil {
			w.T.Fatal(err)
		}
		host := &team.Newcomer{World: w.World, Home: w.T.TempDir(), Line: strings.Fields(made.Join)[1:]}
		handle := fmt.Sprintf("h%d-a", i)
		host.Join(w.T, 0, "is now connected", "--handle", handle)
		text, err := os.ReadFile(filepath.Join(host.Home, ".config", "nats", "context", "unibus-"+handle+".json"))
		if err != nil || strings.Contains(string(text), "_INBOX_") || strings.Contains(string(text), "jetstream_api_prefix") {
			w.T.Errorf("the host's context is not one for an account: %s, %v", text, err)
		}
	}
}

func checkTemporaryAdmin(w team.GrantWorld) {
	asTess := " --identity " + w.AddUser("tess").SeedFile(w.T)
	w.Want(0, "user set tess --role admin --expires 2h --yes")
	w.Want(1, "credential create job --account shop --expires 30d"+asTess, "cannot last longer")
	job := w.Want(0, "credential create job --account shop"+asTess, "with your own access")
	w.Want(1, "credential create job --replace --yes --expires never"+asTess, "cannot last longer")
	w.WaitForRights(keyOfCredential(w, job), team.ShopSubjects)
	w.Want(0, "credential create job --replace --yes --expires 1h"+asTess)

	w.AddMember("eve")
	w.Want(0, "account grant shop eve --subscribe-only"+asTess)
	w.Want(1, "account grant shop eve --follow-groups"+asTess, "cannot grant access beyond")
	w.Want(0, "account grant shop eve --full --expires 1h"+asTess, "user eve will have these permissions: subscribe-only, through a group")
}

// checkGrantsOutlastEvents ends with the loss of all disks.
func checkGrantsOutlastEvents(w team.GrantWorld) {
	w.AddMember("fay")
	gus := w.AddUser("gus")
	w.Want(0, "account grant shop fay --deny-publish orders.cancel")
	w.Want(0, "account grant shop gus --full --allow-publish orders.new")
	w.Want(0, "account grant shop gus --full --expires 1h")
	seed := filepath.Join(w.T.TempDir(), "fay.nk")
	var identity struct{ NKey string }
	if err := json.Unmarshal([]byte(w.Want(0, "identity new --json --out "+seed)), &identity); err != nil {
		w.T.Fatal(err)
	}
	fay, err := nats.NkeyOptionFromSeed(seed)
	if err != nil {
		w.T.Fatal(err)
	}
	wantUnchanged := func() {
		w.T.Helper()
		w.WaitForRights(fay, "orders.new payments.new")
		w.WaitForRights(team.KeyOfPerson(gus), team.ShopSubjects)
		w.Want(0, "user show fay", "through a group, limited")
		w.Want(0, "user show gus", "then allow publish orders.new")
	}

	w.Want(0, "user rotate fay --yes --sign-pub "+identity.NKey)
	w.Want(0, "user suspend fay --yes")
	w.WaitForRights(fay, "") // a suspended user may wait for the resume
	w.Want(0, "user resume fay")
	wantUnchanged()

	file := w.WriteFile(w.Want(0, "access export"))
	w.Want(0, "apply --check "+file)
	w.Want(0, "apply --prune --yes "+file)
	wantUnchanged()

	dir := w.T.TempDir()
	key, backup := filepath.Join(dir, "key"), filepath.Join(dir, "backup")
	restore := "--direct restore " + backup + " --yes --age-identity " + key
	w.Want(0, "backup key --out "+key)
	w.Want(0, "--direct backup create --out "+backup+" --recipients-file "+key+".pub")
	w.Want(0, "account grant shop gus --full --expires never")
	w.Want(0, "account grant shop gus --allow-publish orders.>")
	w.Want(0, "account grant shop gus --full --expires 30m")
	if r := w.CLI(strings.Fields(restore + " --merge")...); !strings.Contains(r.Stdout+r.Stderr, "gus has more in account shop") {
		w.T.Errorf("restore --merge does not name the wider grant that follows: %+v", r)
	}
	for _, i := range w.Nodes() {
		w.Kill(i)
		team.EraseDisk(w.T, w.Cluster, i)
	}
	for _, i := range w.Nodes() {
		w.StartNode(i)
	}
	w.WaitHealthy(2 * time.Minute)
	w.Want(0, restore+" --revoked none")
	wantUnchanged()
}
