package bench

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// This file has the web UI's requests of BenchmarkScale. It asks for the data as a browser does, but draws nothing.

// idleTime is how long an operation stays on a page.
const idleTime = 10 * time.Second

// uiSections lists pages, each with a section that it waits for.
var uiSections = []struct{ page, section string }{
	{"cluster", "cluster"},
	{"cluster", "on"},
	{"cluster", "account-attention"},
	{"people", "people"},
	{"people/" + shopUser, "person"},
	{"people/" + shopUser, "diagnosis"},
	{"accounts", "accounts"},
	{"accounts/shop", "account"},
	{"accounts/shop", "account-figures"},
	{"accounts/shop/S0", "stream"},
	{"connections", "connections"},
	{"fleets", "fleets"},
	{"happened", "happened"},
	{"rooms/ops", "room"},
}

var uiActions = []struct{ name, body string }{
	{"names", `{}`},
	{"who-can", `{"account":"shop","question":{"verb":"read","subject":"s0.x"}}`},
}

// knownUIRequests returns the sections of pages and the actions that the UI's source names.
func knownUIRequests(t testing.TB) (entries []string) {
	patterns := map[string]*regexp.Regexp{
		"section": regexp.MustCompile(`\bst\.poll\w*\("([a-z-]+)"`),
		"action":  regexp.MustCompile(`(?m)^\t"([a-z-]+)": +\w+\(\w+\),`),
	}
	files, err := filepath.Glob("../../cli/unibusctl/internal/ui/*.go")
	team.NoError(t, err)
	for _, file := range files {
		source, err := os.ReadFile(file)
		team.NoError(t, err)
		for kind, pattern := range patterns {
			for _, match := range pattern.FindAllSubmatch(source, -1) {
				entries = append(entries, kind+" "+string(match[1]))
			}
		}
	}
	return entries
}

func uiOperations() (ops []operation) {
	for _, s := range uiSections {
		ops = append(ops, uiOperation(fmt.Sprintf("section %s of page %s", s.section, s.page), "section "+s.section, func(ctx context.Context, u *webUI) error {
			return u.readPage(ctx, s.page, s.section)
		}))
	}
	for _, a := range uiActions {
		ops = append(ops, uiOperation("action "+a.name, "action "+a.name, func(ctx context.Context, u *webUI) error {
			return u.post(ctx, "/do/"+a.name, a.body, new(any))
		}))
	}
	for _, page := range []string{"people", "accounts/shop", "happened"} {
		ops = append(ops, uiOperation(fmt.Sprintf("%s on page %s", idleTime, page), "", func(ctx context.Context, u *webUI) error {
			return u.stay(ctx, page)
		}))
	}
	return ops
}

func ownerUIOperation() operation {
	return operation{
		label: "owner: ui: section account of page accounts/shop", isNew: true,
		run: func(ctx context.Context, w *scaleWorld, _ int) (processUsage, error) {
			return w.ownerUI.measure(func() error { return w.ownerUI.readPage(ctx, "accounts/shop", "account") })
		},
	}
}

func uiOperation(label, covers string, request func(context.Context, *webUI) error) operation {
	return operation{label: "ui: " + label, covers: covers, run: func(ctx context.Context, w *scaleWorld, _ int) (processUsage, error) {
		return w.adminUI.measure(func() error { return request(ctx, w.adminUI) })
	}}
}

// webUI is a running "unibusctl ui" with a session.
type webUI struct {
	pid             int
	origin, session string
}

// startWebUI starts the web UI with extra environment variables, until the test ends.
func (w *scaleWorld) startWebUI(env map[string]string) *webUI {
	cmd := w.CLICommand(env, "ui", "--no-open")
	stdout, err := cmd.StdoutPipe()
	team.NoError(w.T, err)
	team.NoError(w.T, cmd.Start())
	w.T.Cleanup(func() { _ = cmd.Wait() }) // the end of the test's context stops it

	line, err := bufio.NewReader(stdout).ReadString('\n')
	team.NoError(w.T, err)
	link, err := url.Parse(strings.TrimSpace(line))
	team.NoError(w.T, err)

	u := &webUI{pid: cmd.Process.Pid, origin: "http://127.0.0.1:" + link.Port()}
	var login struct{ Session string }
	team.NoError(w.T, u.post(w.T.Context(), "/enter", fmt.Sprintf(`{"secret":%q}`, link.Fragment), &login))
	u.session = login.Session
	return u
}

// measure returns what the UI's process has used during request.
func (u *webUI) measure(request func() error) (processUsage, error) {
	before, err := processCPU(u.pid)
	if err != nil {
		return processUsage{}, err
	}
	if err := request(); err != nil {
		return processUsage{}, err
	}
	after, err := processCPU(u.pid)
	if err != nil {
		return processUsage{}, err
	}
	kib, err := cluster.ProcessMemoryKiB(u.pid, "VmHWM")
	return processUsage{cpu: after - before, peakMiB: float64(kib) / 1024}, err
}

// send returns the body of a successful response, which the caller must close.
func (u *webUI) send(ctx context.Context, method, path, body string) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, method, u.origin+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header = http.Header{"Origin": {u.origin}, "Content-Type": {"application/json"}, "Authorization": {"Bearer " + u.session}}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode != http.StatusOK {
		defer func() { _ = response.Body.Close() }()
		text, _ := io.ReadAll(response.Body)
		return nil, fmt.Errorf("%s: %s", response.Status, text)
	}
	return response.Body, nil
}

func (u *webUI) post(ctx context.Context, path, body string, result any) error {
	response, err := u.send(ctx, http.MethodPost, path, body)
	if err != nil {
		return err
	}
	defer func() { _ = response.Close() }()
	return json.NewDecoder(response).Decode(result)
}

// readPage opens a page, and returns when one of its sections has arrived.
func (u *webUI) readPage(ctx context.Context, page, section string) error {
	events, err := u.send(ctx, http.MethodGet, "/events?at="+url.QueryEscape(page), "")
	if err != nil {
		return err
	}
	defer func() { _ = events.Close() }()

	for decoder := json.NewDecoder(events); ; {
		var event struct {
			Is    string
			Fault json.RawMessage
		}
		switch err := decoder.Decode(&event); {
		case err != nil:
			return err
		case event.Is == section && event.Fault != nil:
			return fmt.Errorf("%s", event.Fault)
		case event.Is == section:
			return nil
		}
	}
}

// stay keeps a page open for idleTime.
func (u *webUI) stay(ctx context.Context, page string) error {
	ctx, cancel := context.WithTimeout(ctx, idleTime)
	defer cancel()
	events, err := u.send(ctx, http.MethodGet, "/events?at="+url.QueryEscape(page), "")
	if err != nil {
		return err
	}
	defer func() { _ = events.Close() }()

	if _, err := io.Copy(io.Discard, events); ctx.Err() == nil {
		return fmt.Errorf("the page's events ended early: %w", cmp.Or(err, io.EOF))
	}
	return nil
}
