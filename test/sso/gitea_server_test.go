package sso

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"html"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
)

// gitea is a Gitea server that acts as identity provider. It has the organisation company, whose
// teams are the groups company:oncall and company:dev.
type gitea struct {
	program, dir, url string
	client            string // OAuth client ID of unibus
	teams             map[string]int
	cmd               *exec.Cmd
}

const (
	giteaAdmin    = "owner"
	giteaPassword = "correct-horse"
)

const giteaConfig = `RUN_MODE = prod
I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
WORK_PATH = %[1]s
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = %[2]d
ROOT_URL = http://127.0.0.1:%[2]d/
DISABLE_SSH = true
OFFLINE_MODE = true
[database]
DB_TYPE = sqlite3
PATH = %[1]s/gitea.db
[security]
INSTALL_LOCK = true
SECRET_KEY = test
INTERNAL_TOKEN = test
PASSWORD_HASH_ALGO = pbkdf2$1$50
[service]
DISABLE_REGISTRATION = true
[cron.update_checker]
ENABLED = false
[log]
LEVEL = Warn
`

func newGitea(t *testing.T) *gitea {
	t.Helper()
	f := &gitea{program: external.Find(t, "gitea", "none: make sso takes it from conda-forge"), dir: t.TempDir(), teams: map[string]int{}}
	port := cluster.FreePort(t)
	f.url = fmt.Sprintf("http://127.0.0.1:%d", port)
	if err := os.WriteFile(filepath.Join(f.dir, "app.ini"), fmt.Appendf(nil, giteaConfig, f.dir, port), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{{"migrate"}, {"admin", "user", "create", "--admin", "--username", giteaAdmin, "--password", giteaPassword, "--email", "owner@example.org", "--must-change-password=false"}} {
		if out, err := f.command(t, args...).CombinedOutput(); err != nil {
			t.Fatalf("gitea %v: %v\n%s", args, err, out)
		}
	}
	f.start(t)
	t.Cleanup(f.stop)
	var app struct {
		ClientID string `json:"client_id"`
	}
	f.api(t, http.MethodPost, "/user/applications/oauth2",
		dict{"name": "unibus", "redirect_uris": []string{"http://127.0.0.1/"}, "confidential_client": false}, &app)
	f.client = app.ClientID
	f.api(t, http.MethodPost, "/orgs", dict{"username": "company"}, nil)
	for _, name := range []string{"oncall", "dev"} {
		var team struct{ ID int }
		f.api(t, http.MethodPost, "/orgs/company/teams", dict{"name": name, "permission": "read", "units": []string{"repo.code"}}, &team)
		f.teams[name] = team.ID
	}
	return f
}

func (g *gitea) command(t *testing.T, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(context.WithoutCancel(t.Context()), g.program, append(args, "--config", filepath.Join(g.dir, "app.ini"))...)
	cmd.Env = append(os.Environ(), "HOME="+g.dir)
	return cmd
}

func (g *gitea) start(t *testing.T) {
	t.Helper()
	g.cmd = g.command(t, "web")
	if err := g.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	cluster.WaitReady(t, time.Minute, "Gitea", func() error {
		status, _, err := cluster.Get(t.Context(), g.url+"/api/healthz")
		if err == nil && status != http.StatusOK {
			err = fmt.Errorf("status %d", status)
		}
		return err
	})
}

func (g *gitea) stop() {
	_ = g.cmd.Process.Kill()
	_ = g.cmd.Wait()
}

func (g *gitea) api(t *testing.T, method, path string, in, out any) {
	t.Helper()
	body, err := json.Marshal(in)
	if err != nil {
		t.Fatal(err)
	}
	r, err := http.NewRequestWithContext(t.Context(), method, g.url+"/api/v1"+path, bytes.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	r.SetBasicAuth(giteaAdmin, giteaPassword)
	r.Header.Set("Content-Type", "application/json")
	answer, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close() //nolint:errcheck // it was read
	text, err := io.ReadAll(answer.Body)
	if err == nil && out != nil {
		err = json.Unmarshal(text, out)
	}
	if err != nil || answer.StatusCode > 299 {
		t.Fatalf("%s %s: %d %s (%v)", method, path, answer.StatusCode, text, err)
	}
}

// createUser makes a user, who is in these teams.
func (g *gitea) createUser(t *testing.T, name string, teams ...string) {
	t.Helper()
	g.api(t, http.MethodPost, "/admin/users",
		dict{"username": name, "password": giteaPassword, "email": name + "@example.org", "must_change_password": false}, nil)
	g.setTeams(t, name, teams...)
}

// setTeams changes the teams of a user.
func (g *gitea) setTeams(t *testing.T, name string, teams ...string) {
	t.Helper()
	for team, id := range g.teams {
		method := http.MethodDelete
		if slices.Contains(teams, team) {
			method = http.MethodPut
		}
		g.api(t, method, fmt.Sprintf("/teams/%d/members/%s", id, name), nil, nil)
	}
}

func (g *gitea) disable(t *testing.T, name string) {
	t.Helper()
	g.api(t, http.MethodPatch, "/admin/users/"+name, dict{"source_id": 0, "login_name": name, "active": false, "prohibit_login": true}, nil)
}

var hiddenInput = regexp.MustCompile(`<input type="hidden" name="([^"]+)" value="([^"]*)"`)

// signIn opens a login URL without a real browser, signs in, gives consent, and returns the final redirect URL.
func (g *gitea) signIn(ctx context.Context, page, name string) (string, error) {
	jar, err := cookiejar.New(nil)
	if err != nil {
		return "", err
	}
	client := &http.Client{Jar: jar, CheckRedirect: func(r *http.Request, _ []*http.Request) error {
		if r.URL.Query().Get("code") != "" {
			return http.ErrUseLastResponse
		}
		return nil
	}}
	ask := func(to string, form url.Values) (ended string, fields url.Values, err error) {
		method, body := http.MethodGet, io.Reader(nil)
		if form != nil {
			method, body = http.MethodPost, strings.NewReader(form.Encode())
		}
		r, err := http.NewRequestWithContext(ctx, method, to, body)
		if err != nil {
			return "", nil, err
		}
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		answer, err := client.Do(r)
		if err != nil {
			return "", nil, err
		}
		defer answer.Body.Close() //nolint:errcheck // it was read
		text, err := io.ReadAll(answer.Body)
		fields = url.Values{}
		for _, m := range hiddenInput.FindAllSubmatch(text, -1) {
			fields.Set(string(m[1]), html.UnescapeString(string(m[2])))
		}
		return answer.Header.Get("Location"), fields, err
	}
	_, fields, err := ask(g.url+"/user/login", nil)
	if err != nil {
		return "", err
	}
	fields.Set("user_name", name)
	fields.Set("password", giteaPassword)
	if _, _, err = ask(g.url+"/user/login", fields); err != nil {
		return "", err
	}
	ended, fields, err := ask(page, nil)
	if err != nil || ended != "" {
		return ended, err
	}
	fields.Set("granted", "true")
	ended, _, err = ask(g.url+"/login/oauth/grant", fields)
	if err == nil && !strings.Contains(ended, "code=") {
		err = fmt.Errorf("%s is not signed in: %q", name, ended)
	}
	return ended, err
}
