package accounts

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// teamFile is the account file of shop, whose owner is ann. An admin has given bob his grant.
const teamFile = `version: 3
users:
  shop-carol: {}
  shop-eve: {}
  shop-mailer:
    generate_key: true
    machine: true
    workload_logins: {k8s: {issuer: pods, account: shop, claims: {sub: mailer}}}
  shop-night: {generate_key: true, machine: true}
accounts:
  shop:
    users:
      ann: owner
      dan: {access: full, expires: 2099-01-01T00:00Z}
      shop-carol: read-only
      shop-eve: {access: full, expires: 2099-01-01T00:00Z}
      shop-mailer: {presets: ["call:prices"], max_connections: 5}
      shop-night: {access: full, expires: 2099-01-01T00:00Z, then: {access: subscribe-only}}
tests:
  - shop-carol: cannot publish orders.new in shop
  - bob: can publish orders.new in shop
`

// accountFileWorld is a cluster whose admin and whose account shop each have an access file.
type accountFileWorld struct {
	loginWorld
	ann, bob, dan *team.Person
}

// run runs a command as p, and returns its stdout. It must exit with code and print the words.
func (w accountFileWorld) run(p *team.Person, code int, line string, words ...string) string {
	w.t.Helper()
	r := w.as(p, strings.Fields(line)...)
	if err := checkContains(r.Stdout+r.Stderr, words); r.Code != code || err != nil {
		w.t.Fatalf("unibusctl %s as %s: want exit code %d and %q: %+v", line, p.Name, code, words, r)
	}
	return r.Stdout
}

func (w accountFileWorld) file(text string) string {
	return team.GrantWorld{World: w.World, T: w.t}.WriteFile(text)
}

// entries returns an account file that has only these entries under shop.
func (w accountFileWorld) entries(text string) string {
	return w.file("version: 3\naccounts: {shop: {users: {" + text + "}}}")
}

// The admin and the owners each apply their own file with --prune, and neither undoes the other's.
func TestAdminAndOwnerKeepSeparateFiles(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startLoginWorld(t, cluster.Options{Long: true})
	w := accountFileWorld{l, l.AddUser("ann"), l.granted("bob"), l.AddUser("dan")}
	issuer := external.StartIssuer(t)
	w.admin("issuer", "add", "pods", issuer.URL, "--keys", issuer.KeysFile)
	w.run(w.Admin, 0, "apply --yes "+w.entries("ann: owner"), "grant account shop to ann: owner")
	adminFile := w.file(w.run(w.Admin, 0, "access export", "ann: owner"))

	// The owner creates her team.
	secrets := filepath.Join(t.TempDir(), "secrets")
	applyTeam := "apply " + w.file(teamFile) + " --account shop --prune"
	w.run(w.ann, 1, applyTeam+" --check", "add service shop-mailer", "invite shop-carol", "--account shop --prune --yes")
	w.run(w.ann, 0, applyTeam+" --yes --secrets-out "+secrets, "grant account shop to dan", "create workload login k8s of shop-mailer")
	w.run(w.ann, 0, applyTeam+" --check", "nothing to change")
	w.joinAs("shop-eve", secrets)
	w.run(w.ann, 0, applyTeam+" --check", "nothing to change")
	token, _ := w.token(w.ann, "shop-mailer", "--account", "shop")

	exported := w.run(w.ann, 0, "access export --account shop", "shop-carol: {}", "shop-eve: {}", "k8s:", "omits the owners", "ann, bob")
	w.run(w.ann, 0, "apply "+w.file(exported)+" --account shop --prune --strict --check", "the state matches the file")

	// Nothing of that shows up in the admin's file, or is pruned by it.
	before, err := os.ReadFile(adminFile)
	noError(t, err)
	if after := w.run(w.Admin, 0, "access export", "account shop (3 users, 1 invite, 4 grants)"); after != string(before) {
		t.Errorf("the admin's export has changed from\n%s\nto\n%s", before, after)
	}
	w.run(w.Admin, 0, "apply "+adminFile+" --prune=100 --strict --yes", "nothing to change", "--prune spares what account owners control")
	w.testOlderClientCannotPrune(adminFile)
	w.run(w.ann, 0, applyTeam+" --check", "nothing to change")
	w.loginEverywhere(tokenOf(token))

	w.testLimitsOfOwner()
	w.testContinuousIntegration(applyTeam)

	// An admin who applies the team's file leaves its grants to the team. The admin's own file takes one back.
	w.run(w.Admin, 0, "apply --account shop --yes "+w.entries("dan: read-only"))
	w.run(w.ann, 0, applyTeam+" --yes", "grant account shop to dan: full")
	w.run(w.Admin, 0, "apply --yes "+w.entries("dan: subscribe-only"), "takes the grant back from the owners of shop")
	w.run(w.ann, 1, applyTeam+" --yes", "nothing was changed", "you may not make all of these changes", "dan")

	// The owner's --prune ends what the owners control, and nothing else.
	empty := "apply " + w.entries("") + " --account shop --yes"
	w.run(w.ann, 1, empty+" --prune", "would lose account shop", "--prune=3")
	w.run(w.ann, 0, empty+" --prune=3", "withdraw the invite of shop-carol", "revoke account shop of shop-mailer", "ends for good: token")
	w.wantRefused("the token of a pruned service", tokenOf(token))
	for _, p := range []*team.Person{w.ann, w.bob, w.dan} {
		w.loginEverywhere(keyInShop(p))
	}
	w.run(w.Admin, 0, "user show shop-mailer", "active")

	// The same file brings the services back, and demoting the owner ends her use of it.
	w.run(w.ann, 0, "apply --account shop --yes "+w.entries("shop-mailer: full"), "grant account shop to shop-mailer")
	w.run(w.Admin, 0, "apply --yes "+w.entries("ann: full"), "- owner")
	w.run(w.ann, 1, "access export --account shop", "only the owners of account shop")
}

// joinAs redeems the invite that apply has saved for a user.
func (w accountFileWorld) joinAs(name, secretsFile string) {
	text, err := os.ReadFile(secretsFile)
	noError(w.t, err)
	for line := range strings.Lines(string(text)) {
		var secret struct{ Join struct{ Handle, Join string } }
		noError(w.t, json.Unmarshal([]byte(line), &secret))
		if secret.Join.Handle == name {
			newcomer := team.Newcomer{World: w.World, Home: w.t.TempDir()}
			newcomer.Run(w.t, 0, name, strings.Fields(secret.Join.Join)[1:]...)
			return
		}
	}
	w.t.Fatalf("%s has no invite in %s", name, secretsFile)
}

// The previous release's unibusctl doesn't know what to spare, so the nodes keep it from reading the cluster.
func (w accountFileWorld) testOlderClientCannotPrune(adminFile string) {
	older := filepath.Join(cluster.Released(w.t, cluster.Release12b), "unibusctl")
	for _, args := range [][]string{{"apply", w.file("version: 3\nusers: {admin: {role: admin}}\naccounts: {shop: {}}"), "--prune=100", "--yes"}, {"access", "export"}} {
		command := exec.CommandContext(w.t.Context(), older, args...)
		command.Env = w.CLICommand(nil).Env
		if output, err := command.CombinedOutput(); err == nil || !strings.Contains(string(output), "upgrade") {
			w.t.Errorf("the older unibusctl ran %q: %v\n%s", args, err, output)
		}
	}
	w.run(w.Admin, 0, "apply "+adminFile+" --prune --check", "nothing to change")
}

func (w accountFileWorld) testLimitsOfOwner() {
	for text, want := range map[string]string{
		"accounts: {billing: {users: {dan: full}}}": "it can't list account billing",
		"users: {dan: {status: suspended}}":         "it can't set status for dan",
		"rooms: {ops: {}}":                          "it can't have the section rooms",
		"accounts: {shop: {users: {dan: owner}}}":   "only an admin can appoint one",
		"accounts: {shop: {users: {nobody: full}}}": "nobody, who is not a user",
	} {
		w.run(w.ann, 1, "apply --account shop --yes "+w.file("version: 3\n"+text), "nothing was changed", want)
	}

	w.run(w.ann, 0, "apply --account shop --yes "+w.entries("ann: read-only"), "the entry of ann is skipped")
	w.run(w.ann, 1, "apply "+w.entries("dan: full"), "--account shop")
	w.run(w.ann, 1, "access export", "unibusctl access export --account shop")
	w.run(w.ann, 1, "access export --account billing", "only the owners of account billing")
	w.run(w.bob, 1, "access export --account shop", "only the owners of account shop")
}

// The manual's credential for CI can apply the file, and an auditor can only preview it.
func (w accountFileWorld) testContinuousIntegration(applyTeam string) {
	runWith := func(name string, flags ...string) func(line string) cluster.Result {
		path := filepath.Join(w.t.TempDir(), "credential")
		w.admin(append([]string{"credential", "create", name, "--out", path}, flags...)...)
		credential, err := os.ReadFile(path)
		noError(w.t, err)
		env := (&team.Newcomer{World: w.World, Home: w.t.TempDir()}).Env("")
		env["UNIBUS_CREDENTIAL"] = strings.TrimSpace(string(credential))
		return func(line string) cluster.Result { return w.CLIEnvironment(env, nil, strings.Fields(line)...) }
	}
	ci, auditor := runWith("ci-shop"), runWith("ci-plan", "--role", "auditor")
	w.admin("account", "grant", "shop", "ci-shop", "--owner", "--yes")

	change := "apply --account shop " + w.entries("shop-mailer: {presets: [call:prices], max_connections: 6}")
	if r := auditor(change); r.Code != 0 || !strings.Contains(r.Stdout, "shop-mailer") || !strings.Contains(r.Stderr, "--yes would be refused") {
		w.t.Errorf("the auditor's preview: %+v", r)
	}
	if r := ci(change + " --yes"); r.Code != 0 || !strings.Contains(r.Stdout, "shop-mailer") {
		w.t.Errorf("the job's change: %+v", r)
	}
	if r := ci(applyTeam + " --yes"); r.Code != 0 {
		w.t.Errorf("the job's run of the whole file: %+v", r)
	}
}

// A new service gets its settings and grants in the write that adds it, and each grant is still audited.
func TestApplyAddsUserWithOneWrite(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := accountFileWorld{loginWorld: startLoginWorld(t, cluster.Options{Long: true})}
	web := team.NewPerson(t, "web")
	file := w.file(fmt.Sprintf("version: 3\nusers: {web: {key: %s, machine: true, default_account: shop}}\n"+
		"accounts: {shop: {users: {web: full}}, billing: {users: {web: {access: full, expires: 2099-01-01T00:00Z, then: {access: read-only}}}}}", web.Key().NKey()))
	w.run(w.Admin, 0, "apply --yes "+file, "add user web", "mark web as a machine", "grant account billing to web", "grant account shop to web")
	w.run(w.Admin, 0, "apply --check "+file, "nothing to change")
	w.loginEverywhere(keyInShop(web))

	_, revision, _ := w.CurrentView().State().User(web.Key())
	cluster.WaitFor(t, patience, "three audit entries of one write", func() error {
		var log struct{ Records []bus.AuditRecord }
		decode(t, w.admin("audit", "list", "--user", "web", "--json"), &log)
		var outcomes []string
		for _, e := range log.Records {
			if e.Kind == bus.AuditOutcome && e.Revision == revision {
				outcomes = append(outcomes, fmt.Sprintf("%s %s: %s", e.Action, e.Account, e.Detail))
			}
		}
		return checkContains(strings.Join(outcomes, "\n"), []string{"user.add", "account.grant shop: account shop, full", "account.grant billing"})
	})

	// If one part is rejected, there is no user.
	other := team.NewPerson(t, "other")
	for status, parts := range map[int]map[string]any{
		http.StatusNotFound: {"grants": []any{map[string]any{"app_account": "shop"}, map[string]any{"app_account": "missing"}}},
		http.StatusConflict: {"disable_key": true},
	} {
		parts["sign_pub"], parts["handle"], parts["role"] = other.Key().Hex(), "other", "member"
		w.API(1, w.Admin).Want(t, status, "POST", "/v1/users", parts)
		w.API(1, w.Admin).Want(t, http.StatusNotFound, "GET", "/v1/users/other", nil)
	}
}
