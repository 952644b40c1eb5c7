package accounts

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/record"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// ciWorld is a cluster with the issuer ci, whose keys the nodes fetch.
type ciWorld struct {
	loginWorld
	issuer *external.Issuer
}

func newCIWorld(w loginWorld) ciWorld {
	w.t.Helper()
	issuer := external.StartIssuer(w.t)
	w.run(0, "issuer add ci "+issuer.URL+" --issuer-ca "+issuer.CAFile, "fetched its keys")
	return ciWorld{w, issuer}
}

// job is the workload login main of a new machine, for the branch main of GitHub's repository 74.
type job struct {
	ciWorld
	audience string
}

const jobRule = "--issuer ci --claim repository_id=74 --claim ref=refs/heads/main"

func (w ciWorld) newJob(machine string, flags ...string) job {
	w.t.Helper()
	w.admin("credential", "create", machine, "--account", "shop")
	return job{w, w.createWorkload(machine, "main", jobRule+" "+strings.Join(flags, " "))}
}

func (j job) token(changes ...external.Claims) string {
	return j.issuer.Token(j.audience, append([]external.Claims{external.GitHubClaims()}, changes...)...)
}

// CI jobs log in with their platform's token, and lose that access like any other. It is not parallel, because a recipe reads the
// environment.
func TestWorkloadLogins(t *testing.T) {
	tier.Long(t)
	world := newCIWorld(startLoginWorld(t, cluster.Options{Long: true}))
	for _, s := range []struct {
		name string
		test func(ciWorld)
	}{
		{"github recipe", ciWorld.testGitHubRecipe},
		{"gitlab", ciWorld.testGitLab},
		{"other platforms", ciWorld.testPlatforms},
		{"recipes recover", ciWorld.testRecipesRecover},
		{"only the account", ciWorld.testOnlyTheAccount},
		{"wrong tokens", ciWorld.testWrongTokens},
		{"revoke", ciWorld.testRevoke},
		{"replaced key", ciWorld.testReplacedKey},
		{"suspension", ciWorld.testSuspension},
		{"key and grant", ciWorld.testKeyAndGrant},
		{"grant expiry", ciWorld.testGrantExpiry},
		{"asks first", ciWorld.testAsksFirst},
		{"refusals change nothing", ciWorld.testRefusalsChangeNothing},
		{"max session", ciWorld.testMaxSession},
		{"export and prune", ciWorld.testExportAndPrune},
		{"no token in a log", func(w ciWorld) { w.wantNoTokenInLogs() }},
	} {
		t.Run(s.name, func(t *testing.T) { s.test(ciWorld{world.in(t), world.issuer}) })
	}
}

// testGitHubRecipe runs the guide's access file, workflow step and Go function, with the local issuer in GitHub's place.
func (w ciWorld) testGitHubRecipe() {
	t := w.t
	const gitHub = `"https://token.actions.githubusercontent.com"`
	recipe := w.recipe("version: 3")
	if !strings.Contains(recipe, gitHub) {
		t.Fatalf("the recipe names another issuer:\n%s", recipe)
	}
	file := w.writeFile("access.yaml", strings.Replace(recipe, gitHub, fmt.Sprintf("%q, keys: %q", w.issuer.URL, w.issuer.KeysFile), 1))
	r := w.run(0, "apply --yes "+file, "add issuer github", "create workload login main of deploy", "audience unibus://")
	_, audience, _ := strings.Cut(r.Stdout, "audience ")
	audience = strings.TrimSpace(audience)
	w.run(0, "apply --check "+file)
	w.wantRefused("a pull request", tokenOf(w.issuer.Token(audience, external.GitHubClaims(), external.Claims{"event_name": "pull_request_target"})))

	var failures atomic.Int64 // of the next requests
	runner := httptest.NewServer(http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		if failures.Add(-1) >= 0 {
			out.WriteHeader(http.StatusServiceUnavailable)
			return
		}
		if r.Header.Get("Authorization") == "Bearer runner" {
			_ = json.NewEncoder(out).Encode(map[string]string{"value": w.issuer.Token(r.FormValue("audience"), external.GitHubClaims())})
		}
	}))
	defer runner.Close()
	t.Setenv("ACTIONS_ID_TOKEN_REQUEST_URL", runner.URL+"/token?api-version=2.0")
	t.Setenv("ACTIONS_ID_TOKEN_REQUEST_TOKEN", "runner")
	t.Setenv("AUDIENCE", audience)
	w.recipe("func gitHubToken")
	program := w.startStockProgram(nats.TokenHandler(gitHubToken), nats.IgnoreAuthErrorAbort())
	sub, err := program.SubscribeSync("deploys.done")
	noError(t, err)
	w.run(0, "conn kick deploy --yes")
	program.wantBack(t)
	failures.Store(7) // more than two for each node
	w.run(0, "conn kick deploy --yes")
	cluster.WaitFor(t, patience, "the program to outlast the failures", func() error {
		if failures.Load() >= 0 || !program.IsConnected() {
			return fmt.Errorf("it is %s", program.Status())
		}
		return nil
	})
	noError(t, program.Flush())

	failures.Store(1)
	_, script, _ := strings.Cut(w.recipe("permissions:"), "- run: |\n")
	step := exec.CommandContext(t.Context(), "bash", "-e", "-c", script)
	step.Env = append(os.Environ(), "NATS_URL="+program.ConnectedUrl(), "NATS_CA="+w.CA(), "GITHUB_SHA=abc123", "XDG_CONFIG_HOME="+t.TempDir(),
		"PATH="+filepath.Dir(cluster.NatsCLI(t))+":"+os.Getenv("PATH"))
	if out, err := step.CombinedOutput(); err != nil {
		t.Errorf("the step: %v\n%s", err, out)
	}
	if m, err := sub.NextMsg(patience); err != nil || string(m.Data) != "abc123" {
		t.Errorf("the step's message: %v, %v", m, err)
	}
	const run = "run 4711 of octo-org/octo-repo"
	w.run(0, "conn list --user deploy", run+": ")
	w.run(0, "conn list --user deploy --json", `"workload_login": "main"`)
	w.waitForWords(patience, "audit list --user deploy --action connect", "account shop, workload login main, "+run)
}

func (w ciWorld) testGitLab() {
	w.admin("credential", "create", "pipeline", "--account", "shop")
	create := "workload create pipeline main --issuer ci --account shop --claim "
	w.run(1, create+"ref_protected=true", "anybody with a token")
	w.run(1, create+"sub=project_path:my-group/my-project:ref_type:branch:ref:main", "a stranger could get", "project_id")
	audience := w.createWorkload("pipeline", "main", "--issuer ci --claim project_id=20 --claim ref_protected=true")
	w.login(1, only(map[string]any{"user": "x", "pass": w.issuer.Token(audience, external.GitLabClaims())}))
	w.run(0, "conn list --user pipeline", "job 302 of my-group/my-project")
	w.wantRefused("a fork", tokenOf(w.issuer.Token(audience, external.GitLabClaims(), external.Claims{"project_id": "21"})))
	unprotected := w.issuer.Token(audience, external.GitLabClaims(), external.Claims{"ref_protected": "false"})
	w.wantRefused("another branch", tokenOf(unprotected))
	w.run(1, "workload test "+w.writeFile("token", unprotected), "passes:", "signature", `ref_protected is "false", and must be "true"`)
	w.waitForWords(patience, "user show pipeline --json", "workload_claim", "job 302", `"workload_logins"`)
}

func (w ciWorld) testOnlyTheAccount() {
	j := w.newJob("reach")
	w.wantAccount("APP_shop", "a platform's token", tokenOf(j.token()))
	w.wantRefused("a token for another account", only(map[string]any{"user": "APP_billing", "pass": j.token()}))
	largest := ""
	for n := 1500; len(j.token(external.Claims{"x": strings.Repeat("x", n)})) <= record.MaxWorkloadTokenSize; n += 10 {
		largest = j.token(external.Claims{"x": strings.Repeat("x", n)})
	}
	for _, address := range []string{w.NATSURL(1), strings.Replace(w.APIURL(1), "https", "wss", 1) + protocol.WebSocketPath} {
		nc, err := nats.Connect(address, nats.RootCAs(w.CA()), nats.UserInfo("x", largest), nats.Timeout(patience))
		if err != nil {
			w.t.Errorf("a token of %d bytes at %s: %v", len(largest), address, err)
			continue
		}
		noError(w.t, nc.Flush())
		nc.Close()
	}
	client, err := w.Client()
	noError(w.t, err)
	request, err := http.NewRequestWithContext(w.t.Context(), http.MethodGet, w.APIURL(1)+"/v1/me", nil)
	noError(w.t, err)
	request.Header.Set("Authorization", "Bearer "+j.token())
	response, err := client.Do(request)
	noError(w.t, err)
	if _ = response.Body.Close(); response.StatusCode != http.StatusUnauthorized {
		w.t.Errorf("the API responds with %s", response.Status)
	}
	w.run(0, "--direct workload test "+w.writeFile("token", j.token()), "times, machine")
}

// testWrongTokens sends each kind of wrong token again and again, while valid ones log in.
func (w ciWorld) testWrongTokens() {
	t, j, now := w.t, w.newJob("flooded"), time.Now().Unix()
	impostor := external.StartIssuer(t)
	valid, foreign := strings.Split(j.token(), "."), strings.Split(j.token(external.Claims{"repository_id": "75"}), ".")
	unsigned := base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none","kid":"first"}`)) + "." + valid[1] + "."
	strangers := map[string]string{
		"another issuer":                  impostor.Token(j.audience, external.GitHubClaims()),
		"another issuer with the URL":     impostor.Token(j.audience, external.GitHubClaims(), external.Claims{"iss": w.issuer.URL}),
		"another audience":                j.token(external.Claims{"aud": "https://github.com/octo-org"}),
		"an audience of another cluster":  j.token(external.Claims{"aud": guideCluster + "flooded/main"}),
		"two audiences":                   j.token(external.Claims{"aud": []string{j.audience, "vault"}}),
		"another repository of that name": strings.Join(foreign, "."),
		"an unsigned token":               unsigned,
		"an altered token":                foreign[0] + "." + valid[1] + "." + foreign[2],
	}
	var flood sync.WaitGroup
	began, fetchesBefore := time.Now(), w.issuer.Fetches.Load()
	send := func(what string, times int, token func(n int) string) {
		flood.Go(func() {
			for n := range times {
				if end, _ := w.attempt(1+n%3, tokenOf(token(n))); end == endAdmitted {
					t.Errorf("%s is admitted", what)
				}
			}
		})
	}
	for what, token := range strangers {
		for range 6 { // in parallel, because a login with a bad signature is closed only after a delay
			send(what, 10, func(int) string { return token })
		}
	}
	for sender := range 30 {
		send("an unknown key", 3, func(n int) string {
			return w.issuer.TokenWithKeyID(fmt.Sprint(sender, "-", n), j.audience, external.GitHubClaims())
		})
	}
	for n := range 30 {
		if end, _ := w.attempt(1+n%3, tokenOf(j.token())); end == endRefused {
			t.Error("a valid token is refused during the flood")
		}
	}
	flood.Wait()
	if paced := w.Metric(cluster.Authcallout, `unibus_auth_requests_total{reason="pace",result="error"}`); paced > 0 {
		t.Errorf("the flood has used up the rate of %v valid logins", paced)
	}
	if fetches, most := w.issuer.Fetches.Load()-fetchesBefore, 1+int64(time.Since(began)/time.Minute); fetches > most {
		t.Errorf("%d fetches, want at most %d", fetches, most)
	}
	w.wantLoginClosed(1, tokenOf(w.issuer.TokenWithKeyID("new", j.audience, external.GitHubClaims())))
	w.waitForWords(patience, "user show flooded --json", "unknown key")

	w.wantRefused("an expired token", tokenOf(j.token(external.Claims{"exp": now - 1})))
	w.wantRefused("a token for a year", tokenOf(j.token(external.Claims{"exp": now + 365*86400})))
	w.waitForWords(patience, "audit list --user flooded --action connect", "workload_expired", "workload_lifetime")
	denials := w.admin("audit", "list", "--user", "flooded", "--action", "connect", "--limit", "500")
	if n := strings.Count(denials, "workload_"); n > 6 {
		t.Errorf("the audit log has %d denials, of which only 6 are the machine's own:\n%s", n, denials)
	}
}

func (w ciWorld) testRevoke() {
	j := w.newJob("revoked")
	old := tokenOf(j.token())
	conns := w.loginEverywhere(old)
	w.run(1, "workload create revoked main --issuer ci --account shop --claim repository_id=74", "--replace")
	w.run(0, "workload create revoked main --issuer ci --account shop --claim repository_id=74 --replace", "closed 3")
	team.WantClosed(w.t, conns...)
	conns = w.loginEverywhere(old)
	w.run(0, "workload revoke revoked main --yes", "closed 3")
	team.WantClosed(w.t, conns...)
	w.wantRefused("a token of a revoked login", old)
	w.run(0, "workload show revoked main", "revoked", "--claim repository_id=74")
	w.createWorkload("revoked", "main", jobRule)
	w.wantLoginClosed(1, old)
	conns = w.loginEverywhere(tokenOf(j.token()))
	w.run(0, "--direct workload revoke revoked main --yes", "closed 3")
	team.WantClosed(w.t, conns...)
}

func (w ciWorld) testSuspension() {
	j := w.newJob("paused")
	old := tokenOf(j.token())
	conns := w.loginEverywhere(old)
	w.run(0, "user suspend paused --yes", "closed 3")
	team.WantClosed(w.t, conns...)
	waiting := w.login(1, old)
	if account := w.accountOf(1, waiting); account != "WAIT" {
		w.t.Errorf("a suspended machine gets into %s", account)
	}
	w.run(0, "user resume paused", "need a token from after the suspension")
	team.WantClosedSoon(w.t, waiting)
	w.wantLoginClosed(2, old)
	w.waitForNewTokens("paused")
	w.wantAccount("APP_shop", "a token from after the suspension", tokenOf(j.token()))
}

func (w ciWorld) testKeyAndGrant() {
	j := w.newJob("moved")
	token := tokenOf(j.token())
	conns := w.loginEverywhere(token)
	w.run(0, "credential create moved --replace --yes")
	team.WantClosed(w.t, conns...)
	w.run(0, "user set moved --handle renamed")
	conns = w.loginEverywhere(token)
	w.run(0, "account revoke shop renamed --yes", "closed 3", "Ends permanently: workload login main of renamed")
	team.WantClosed(w.t, conns...)
	w.run(0, "account grant shop renamed")
	w.wantRefused("a token after a new grant", tokenOf(j.token()))
}

func (w ciWorld) testMaxSession() {
	short, usual := w.newJob("brief", "--max-session 10s"), w.newJob("lasting")
	kept, limited := w.login(1, tokenOf(usual.token())), w.login(1, tokenOf(short.token()))
	kept.KeepAlive()
	cluster.WaitFor(w.t, patience, "the short session to end", func() error {
		if limited.Flush() == nil {
			return errors.New("it is open")
		}
		return nil
	})
	w.run(0, "conn list --user lasting", "run 4711")
}

func (w ciWorld) testExportAndPrune() {
	w.run(0, "issuer add doomed "+w.issuer.URL+" --keys "+w.issuer.KeysFile)
	w.admin("credential", "create", "pruned", "--account", "shop")
	exported := w.writeFile("access.yaml", w.admin("access", "export"))
	w.run(0, "apply --check --prune "+exported)
	login := func(name, issuer string) credential {
		audience := w.createWorkload("pruned", name, "--claim repository_id=74 --issuer "+issuer)
		return tokenOf(w.issuer.Token(audience, external.GitHubClaims()))
	}
	w.run(0, "issuer add extra "+w.issuer.URL+" --keys "+w.issuer.KeysFile)
	conn := w.login(1, login("extra", "extra"))
	w.run(0, "apply --yes --prune "+exported, "revoke workload login extra of pruned", "remove issuer extra")
	team.WantClosed(w.t, conn)

	token := login("doomed", "doomed")
	conn = w.login(1, token)
	w.run(1, "issuer remove doomed --yes", "doomed of pruned")
	w.run(0, "issuer remove doomed --revoke-logins --yes", "Closed 1 connection")
	team.WantClosed(w.t, conn)
	w.run(0, "issuer add doomed "+w.issuer.URL+" --keys "+w.issuer.KeysFile)
	w.wantRefused("a token for a new issuer of that name", token)
	w.run(3, "issuer add away https://"+cluster.Loopback(cluster.FreePort(w.t)), "connection refused", "--keys FILE")
}

// A restore revives no workload login, and an access file brings back those that it names. Their programs keep trying meanwhile.
func TestWorkloadsAfterARestore(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := startBackupSite(t, "shop")
	w := newCIWorld(loginWorld{s.World, t})
	kept, revoked := w.newJob("kept"), w.newJob("revoked")
	leaked := tokenOf(revoked.token())
	s.want(t, 0, s.create("site.backup"))
	w.run(0, "workload revoke revoked main --yes")
	file := w.writeFile("access.yaml", w.admin("access", "export"))
	program := w.startStockProgram(nats.TokenHandler(func() string { return kept.token() }))

	s.loseAllDisks(t)
	s.want(t, 0, s.restore("site.backup", "--revive-tokens", "all"), "workload login main of kept for account shop is restored as ended",
		"unibusctl workload create kept main --issuer ci --account shop --claim ref=refs/heads/main --claim repository_id=74")
	s.want(t, 0, s.restore("site.backup"))
	w.wantLoginClosed(1, leaked)
	w.wantLoginClosed(2, tokenOf(kept.token()))
	w.run(0, "apply --yes "+file, "create workload login main of kept", kept.audience)
	program.wantBack(t)
	w.wantLoginClosed(3, tokenOf(revoked.token()))
	w.createWorkload("revoked", "main", jobRule)
	w.wantLoginClosed(1, leaked)
}
