package accounts

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// connect and gitHubToken are the guide's recipes for nats.go: see recipe.

func connect(urls, caFile, tokenFile string) (*nats.Conn, error) {
	readToken := func() string {
		token, _ := os.ReadFile(tokenFile)
		return string(token)
	}
	return nats.Connect(urls, nats.RootCAs(caFile), nats.TokenHandler(readToken),
		nats.PingInterval(5*time.Second), nats.FlusherTimeout(5*time.Second),
		nats.MaxReconnects(-1), nats.RetryOnFailedConnect(true), nats.IgnoreAuthErrorAbort())
}

func gitHubToken() string {
	address := os.Getenv("ACTIONS_ID_TOKEN_REQUEST_URL") + "&audience=" + url.QueryEscape(os.Getenv("AUDIENCE"))
	request, err := http.NewRequest(http.MethodGet, address, nil)
	if err != nil {
		return ""
	}
	request.Header.Set("Authorization", "Bearer "+os.Getenv("ACTIONS_ID_TOKEN_REQUEST_TOKEN"))
	response, err := (&http.Client{Timeout: 10 * time.Second}).Do(request)
	if err != nil {
		return ""
	}
	defer func() { _ = response.Body.Close() }()
	var token struct{ Value string }
	_ = json.NewDecoder(response.Body).Decode(&token)
	return token.Value
}

var guideBlockPattern = regexp.MustCompile("(?s)```(\\w+)\n(.*?)```")

// recipe returns the code block of the guide that begins with these words. A block of Go code must
// also appear in this file.
func (w loginWorld) recipe(beginning string) string {
	w.t.Helper()
	for _, block := range guideBlockPattern.FindAllStringSubmatch(cluster.ReadRepositoryFile(w.t, "docs/programs/workload-logins.md"), -1) {
		if !strings.HasPrefix(block[2], beginning) {
			continue
		}
		if block[1] == "go" && !strings.Contains(cluster.ReadRepositoryFile(w.t, "test/accounts/workloads_world_test.go"), block[2]) {
			w.t.Errorf("the guide has another recipe than the test:\n%s", block[2])
		}
		return block[2]
	}
	w.t.Fatalf("the guide has no block that begins with %q", beginning)
	return ""
}

// guideCluster is the cluster's ID in the guide's audiences.
const guideCluster = "unibus://5e884898da280471/"

// run runs a command line of unibusctl as the admin, which must exit with code and print each of words.
func (w loginWorld) run(code int, line string, words ...string) cluster.Result {
	w.t.Helper()
	r := team.RetryCommand(func() cluster.Result { return w.CLI(strings.Fields(line)...) })
	isComplete := true
	for _, word := range words {
		isComplete = isComplete && strings.Contains(r.Stdout+r.Stderr, word)
	}
	if r.Code != code || !isComplete {
		w.t.Errorf("unibusctl %s: exit %d, want %d and %q:\n%s%s", line, r.Code, code, words, r.Stdout, r.Stderr)
	}
	return r
}

// createWorkload creates a workload login for shop, and returns its audience once a new token works.
func (w loginWorld) createWorkload(machine, name, flags string) string {
	w.t.Helper()
	var done bus.Change
	decode(w.t, w.admin(strings.Fields(fmt.Sprintf("workload create %s %s --account shop --json %s", machine, name, flags))...), &done)
	w.waitForNewTokens(machine)
	return done.Workload.Audience
}

// waitForNewTokens waits until a token that is issued then is new enough for each login of the machine.
func (w loginWorld) waitForNewTokens(machine string) {
	w.t.Helper()
	for _, login := range w.workloads(machine) {
		cluster.WaitReady(w.t, patience, "the time from which tokens work", func() error {
			if time.Now().Truncate(time.Second).Before(login.NotBefore) {
				return fmt.Errorf("that is %s", login.NotBefore)
			}
			return nil
		})
	}
}

func (w loginWorld) workloads(machine string) []bus.WorkloadInfo {
	w.t.Helper()
	var out struct {
		Logins []bus.WorkloadInfo `json:"workload_logins"`
	}
	decode(w.t, w.admin("workload", "list", "--user", machine, "--json"), &out)
	return out.Logins
}

// waitForWords waits until a command line of unibusctl prints each of words.
func (w loginWorld) waitForWords(timeout time.Duration, line string, words ...string) {
	w.t.Helper()
	cluster.WaitFor(w.t, timeout, fmt.Sprintf("unibusctl %s to print %q", line, words), func() error {
		r := w.CLI(strings.Fields(line)...)
		for _, word := range words {
			if !strings.Contains(r.Stdout, word) {
				cluster.Wait(w.t.Context(), time.Second) // each run is a process
				return fmt.Errorf("%+v", r)
			}
		}
		return nil
	})
}

func (w loginWorld) writeFile(name, content string) string {
	w.t.Helper()
	path := filepath.Join(w.t.TempDir(), name)
	noError(w.t, os.WriteFile(path, []byte(content), 0o600))
	return path
}

// wantNoTokenInLogs searches the logs of all programs, and the audit log.
func (w loginWorld) wantNoTokenInLogs() {
	w.t.Helper()
	texts := map[string]string{"the audit log": w.admin("audit", "list", "--json", "--limit", "500")}
	for _, i := range w.Nodes() {
		for _, s := range cluster.Services() {
			text, err := os.ReadFile(w.LogFile(i, s))
			noError(w.t, err)
			texts[w.LogFile(i, s)] = string(text)
		}
	}
	for name, text := range texts {
		if found := regexp.MustCompile(`eyJ[\w-]+\.eyJ.{0,40}`).FindString(text); found != "" {
			w.t.Errorf("%s has a token: %s", name, found)
		}
	}
}
