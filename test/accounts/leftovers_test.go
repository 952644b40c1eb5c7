package accounts

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// No credential expires, and nothing outlasts its account, without a warning.
func TestNothingOutlivesItsReason(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startLoginWorld(t, cluster.Options{Long: true})
	t.Run("end of a token", func(t *testing.T) { w.in(t).checkTokenEnds() })
	t.Run("expiring machines", func(t *testing.T) { w.in(t).checkExpiringMachines() })
	t.Run("hand-made export", func(t *testing.T) { w.in(t).checkHandMadeExport() })
	t.Run("removed account", func(t *testing.T) { w.in(t).checkLeftovers() })
}

func (w loginWorld) addMachine(name string) {
	w.t.Helper()
	w.admin("user", "add", name, team.NewPerson(w.t, name).Key().NKey(), "--machine")
}

func (w loginWorld) checkTokenEnds() {
	w.addMachine("brief")
	w.admin("account", "grant", "billing", "brief", "--full", "--expires", "2d")
	w.waitForOutput(0, "token create --account billing --user brief", "when its grant expires")
	wantEnd := func(left time.Duration, with bus.TokenBound) {
		w.t.Helper()
		token := w.tokens("brief")[0]
		if token.EndsWith != with || (time.Until(*token.End())-left).Abs() > time.Hour || time.Until(*token.ExpiresAt) < 89*24*time.Hour {
			w.t.Errorf("want an end in %s with %q: %+v", left, with, token)
		}
		if listed := w.admin("token", "list", "--user", "brief"); !strings.Contains(listed, token.End().UTC().Format(time.DateOnly)) {
			w.t.Errorf("the list lacks the end %s:\n%s", token.End(), listed)
		}
	}
	wantEnd(48*time.Hour, bus.TokenBoundByGrant)
	w.admin("user", "set", "brief", "--expires", "1d", "--yes")
	wantEnd(24*time.Hour, bus.TokenBoundByUser)
	w.admin("user", "set", "brief", "--expires", "never", "--yes")
	w.admin("account", "grant", "billing", "brief", "--expires", "never")
	wantEnd(90*24*time.Hour, "")
}

// Commands cannot create users with a date in the past, so the test writes their records itself.
func (w loginWorld) checkExpiringMachines() {
	const day = 24 * time.Hour
	now := time.Now().UTC().Truncate(time.Millisecond)
	old := func(name string, isMachine bool, expiry *time.Time) record.User {
		return record.User{
			V: record.UserVersion, Key: team.NewPerson(w.t, name).Key(), Handle: bus.Handle(name), Role: bus.Member, Status: bus.Active,
			Machine: isMachine, CreatedAt: now.Add(-360 * day), ExpiresAt: expiry,
		}
	}
	soon := new(now.Add(3 * day))
	grant := record.AccountGrant{
		GrantedAt: now.Add(-87 * day), GrantedBy: "direct", ExpiresAt: soon,
		Account: "billing",
		Mode:    bus.AccountFull,
	}
	users := []record.User{
		old("ci", true, soon), old("intern", false, soon), old("invoices", true, nil).WithAccountGrants([]record.AccountGrant{grant}),
	}
	w.BulkLoad(func(put team.Put) {
		for _, u := range users {
			put(stream.Handles, string(u.Handle), map[string]any{"v": 1, "user": u.Key.Hex(), "handle": u.Handle})
			put(stream.Users, u.Key.Hex(), u)
		}
	})
	w.addMachine("task")
	w.admin("user", "set", "task", "--expires", "3d", "--yes")
	w.admin("account", "grant", "billing", "task", "--full", "--expires", "2d")
	wantExpiring := func(machines int) {
		w.t.Helper()
		cluster.WaitFor(w.t, patience, fmt.Sprintf("%d expiring machines", machines), func() error {
			if sum := w.Metric(cluster.Membership, "unibus_machines_expiring"); sum != float64(machines*len(w.Nodes())) {
				return fmt.Errorf("the nodes count %v together", sum)
			}
			return nil
		})
	}
	wantExpiring(2)
	w.admin("user", "rotate", "ci", "--sign-pub", team.NewPerson(w.t, "ci").Key().NKey(), "--yes") // the new key is young, the machine is not
	w.admin("account", "grant", "billing", "invoices", "--expires", "90d")
	wantExpiring(1)
	w.admin("user", "set", "ci", "--expires", "365d", "--yes")
	wantExpiring(0)
}

// The server accepts each of these hand-made exports, so only config check can stop them.
func (w loginWorld) checkHandMadeExport() {
	path := filepath.Join(w.Etc(1), "nats", "conf.d", "accounts.conf")
	rendered, err := os.ReadFile(path)
	noError(w.t, err)
	defer func() { noError(w.t, os.WriteFile(path, rendered, 0o644)) }()
	w.waitForOutput(0, "config check --dir "+w.Etc(1))
	for _, c := range []struct{ account, text, want string }{
		{"BUS", `Exports: [{ stream: "room.>" }]`, "BUS has exports"},
		{"CTRL", `maps: { "sys.connz": "nowhere" }`, "CTRL has mappings"},
		{"APP_shop", `mappİngs: { "a.>": "b.>" }`, "APP_shop has mappings"},
	} {
		block := "\n  " + c.account + " {\n"
		noError(w.t, os.WriteFile(path, []byte(strings.Replace(string(rendered), block, block+c.text+"\n", 1)), 0o644))
		r := w.CLI("config", "check", "--dir", w.Etc(1))
		if !hasOutput(r, 2, []string{c.want}) || strings.Contains(r.Stdout+r.Stderr, "nats-server refuses") {
			w.t.Errorf("%s in %s: %+v", c.text, c.account, r)
		}
	}
}

// createInvite returns the ID of a new reusable invite for an account.
func createInvite(t *testing.T, run func(args ...string) string, account, handles string) string {
	t.Helper()
	var out struct{ Invite bus.InviteInfo }
	decode(t, run("invite", "create", "--uses", "2", "--handles", handles, "--account", account, "--json"), &out)
	return out.Invite.ID
}

func (w loginWorld) checkLeftovers() {
	t := w.t
	env, writeInventory := sshNodes(t, w.World)
	rollout := func(code int, args string, words ...string) {
		t.Helper()
		writeInventory()
		if r := w.CLIEnvironment(env, nil, strings.Fields("cluster rollout "+args)...); !hasOutput(r, code, words) {
			t.Fatalf("rollout %s does not name the leftovers %q with exit code %d: %+v", args, words, code, r)
		}
	}
	_, token := w.token(w.granted("ann"), "--account", "shop")
	w.granted("web", "--default")
	w.granted("former", "--subscribe-only")
	w.admin("account", "revoke", "shop", "former", "--yes")
	w.granted("robbed")
	w.admin("user", "revoke", "robbed", "--yes") // a new key would have the grant
	invite, withdrawn := createInvite(t, w.admin, "shop", "web-*"), createInvite(t, w.admin, "shop", "old-*")
	w.admin("invite", "withdraw", withdrawn, "--yes")
	provider := httptest.NewTLSServer(http.NotFoundHandler()) // nobody signs in
	defer provider.Close()
	setGroups := func(accounts ...bus.AccountAccess) {
		w.MustAdminRequest(t, "PUT", "/v1/sso", map[string]any{"sso": bus.SSOSettings{
			Issuer: provider.URL, Client: "unibus", Lasts: 3600, SignIn: 3600,
			Groups: []bus.SSOGroup{{Group: "sales", Rooms: []bus.InvitedRoom{}, Accounts: append([]bus.AccountAccess{}, accounts...)}},
		}})
	}
	setGroups(bus.AccountAccess{Account: "shop", Mode: bus.AccountFull})
	all := []string{
		"grants: ann, robbed, web", "login tokens: " + token, "default account of: web", "invites: " + invite,
		"single sign-on groups: sales", "ended grants: former", "ended invites: " + withdrawn,
	}
	if r := w.CLI("account", "list"); strings.Contains(r.Stderr, "reserved for") {
		t.Errorf("a declared account has leftovers: %s", r.Stderr)
	}

	w.waitForOutput(0, "acl can-i ann publish x --account shop", "yes")

	w.RenderAccounts("billing")
	rollout(0, "reload --yes")
	w.waitForOutput(0, "account list", "names stay reserved")
	w.waitForOutput(0, "--direct account show shop", all...)
	w.waitForOutput(1, "acl can-i ann publish x --account shop", "no server has the account shop")
	w.waitForOutput(0, "acl explain ann", "No server has account shop")
	if rules := w.admin("acl", "explain", "ann"); strings.Contains(rules, "account shop") {
		t.Errorf("acl explain lists a removed account:\n%s", rules)
	}
	var list bus.AppAccountList
	decode(t, w.admin("account", "list", "--json"), &list)
	want := []bus.AppAccountLeftovers{{
		Account: "shop", Grants: []bus.Handle{"ann", "robbed", "web"}, Tokens: []string{token}, Defaults: []bus.Handle{"web"},
		Invites: []string{invite}, Groups: []string{"sales"}, EndedGrants: []bus.Handle{"former"}, EndedInvites: []string{withdrawn},
	}}
	if !reflect.DeepEqual(list.Leftovers, want) {
		t.Errorf("the leftovers are %+v", list.Leftovers)
	}
	if r := w.as(w.AddUser("nosy"), "account", "list", "--json"); r.Code != 0 || strings.Contains(r.Stdout, "leftovers") {
		t.Errorf("a member sees the leftovers of others: %+v", r)
	}

	// An operator who installs the files without ssh is stopped when they are generated.
	inventory, err := os.ReadFile(w.Inventory())
	noError(t, err)
	edited := writeOldFile(t, t.TempDir(), "nodes.env", string(inventory)+"ACCOUNT_9=shop\n")
	render := fmt.Sprintf("config render --dry-run --inventory %s --secrets %s --pki %s --node n1 --out ", edited, w.Secrets(), w.PKI())
	for _, out := range []string{w.Etc(1), t.TempDir()} {
		w.run(1, render+out, append(all, "--keep-access shop")...)
		w.run(0, render+out+" --keep-access shop")
	}

	w.RenderAccounts("billing", "fresh")
	rollout(0, "reload --yes")
	w.RenderAccounts("billing", "fresh", "shop")
	for _, args := range []string{"reload", "reload --yes", "restart --yes"} {
		rollout(1, args, all...)
	}

	// This command can't see the files, and stops after the first node.
	w.run(1, "cluster reload --yes", append(all, "not reloaded: n2, n3")...)
}

// The credentials of a removed account can't open a new one, and no account can learn the names of the others.
func TestAccountsStayApart(t *testing.T) {
	tier.Quick(t)
	t.Parallel()
	l := startLocal(t)
	l.run(0, "account add shop")
	l.run(0, "account add secret-client")
	l.run(0, "account add unused")
	l.run(0, "share add secret-client unused --subjects hidden.>")
	nc := l.connectShop().Conn()

	// The server describes itself in its reports and in message traces.
	trace := subscribe(t, nc, "trace")
	noError(t, nc.PublishMsg(&nats.Msg{Subject: "traced", Header: nats.Header{"Nats-Trace-Dest": {"trace"}}}))
	seen := string(nextMessage(t, trace).Data)
	for _, subject := range []string{"$SYS.REQ.ACCOUNT.PING.CONNZ", "$SYS.REQ.ACCOUNT.PING.STATZ", "$SYS.REQ.USER.INFO", "$JS.API.INFO"} {
		m, err := nc.Request(subject, nil, patience)
		noError(t, err)
		seen += string(m.Data)
	}
	if !strings.Contains(seen, "unibus_config") || regexp.MustCompile("secret-client|unused|hidden").MatchString(seen) {
		t.Errorf("an account learns of the others, or the test misses the metadata: %s", seen)
	}
	l.run(0, "account list", "secret-client")
	l.run(0, "share remove secret-client unused --subjects hidden.> --yes")

	l.run(0, "account remove shop --yes")
	l.run(1, "account add shop --yes", "grants: admin", "login tokens: ", "account add shop --keep-access")
	l.run(1, "account import "+writeOldFile(t, t.TempDir(), "accounts.env", "ACCOUNT_1=shop")+" --yes", "grants: admin")
	l.run(0, "account add shop --keep-access")
	l.run(0, "acl can-i admin publish a --account shop")

	l.run(0, "account remove unused --yes")
	l.run(0, "account add unused")
}

// A single-use invite reserves the name too. An edited inventory is checked as well, even if the cluster was stopped.
func TestLeftoversOnOneMachine(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startLocal(t)
	l.run(0, "account add shop")
	var created struct{ Invite bus.InviteInfo }
	decode(t, l.run(0, "invite create bob --account shop --full --json"), &created)
	invite := "invites: " + created.Invite.ID
	l.run(0, "account remove shop --yes")
	l.run(1, "account add shop", invite)

	inventory := filepath.Join(l.dir, "nodes.env")
	declared, err := os.ReadFile(inventory)
	noError(t, err)
	addRows := func(rows string) { noError(t, os.WriteFile(inventory, []byte(string(declared)+rows+"\n"), 0o600)) }
	addRows("ACCOUNT_1=shop")
	l.run(1, "local up", invite)
	l.run(0, "local down")
	l.run(1, "local up", "without the new accounts", invite)
	l.run(1, "account show shop", "there is no account shop")
	l.run(0, "account add shop --keep-access")
	l.run(0, "account show shop")

	l.run(0, "local down")
	l.run(3, "account add stats", "without checking whether old credentials would open it")
	addRows("ACCOUNT_1=shop ACCOUNT_2=stats SHARE_1='from=shop to=stats subjects=orders.>'")
	l.run(0, "local up")
	l.run(0, "share list", "orders.>")
	l.run(0, "local up", "There was nothing to do")
}

// An operator learns who owns an account when they share something with it, and when they reuse its name.
func TestOwnersAreNamedToOperators(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startLocal(t)
	l.run(0, "account add shop")
	l.run(0, "account add stats")
	l.run(0, "user add --handle ann --sign-pub "+team.NewPerson(t, "ann").Key().NKey())
	l.run(0, "account grant stats ann --owner --yes")

	l.run(0, "share add shop stats --subjects orders.>", "the owners of account stats can let anybody use this share: ann")
	l.run(0, "share remove shop stats --subjects orders.> --yes")
	l.run(0, "account remove stats --yes")
	l.run(1, "account add stats", "owners: ann")
}
