package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessapply"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// The default NATS servers are on the hosts of the API. Their port follows from that
// of the API: 4250 for 8470, and otherwise the same distance from it.
func TestNATSURLsDeriveFromAPIURLs(t *testing.T) {
	for api, want := range map[string]string{
		"https://n1:8470,https://n2:8470": "tls://n1:4250,tls://n2:4250",
		"https://127.0.0.1:8672":          "tls://127.0.0.1:4452",
		"https://[::1]:8470":              "tls://[::1]:4250",
		"https://bus.example.org":         "tls://bus.example.org:4250",
		"https://bus.example.org:443":     "tls://bus.example.org:4250",
	} {
		if got := nodes.DeriveNATSURLs(api); got != want {
			t.Errorf("%s: %s, want %s", api, got, want)
		}
	}
}

// newStaticAPIRunner runs commands against an API that always returns the given response, because
// a real cluster rarely returns some of them.
func newStaticAPIRunner(t *testing.T, status int, contentType, body string) func(args ...string) (code int, stdout, stderr string) {
	t.Helper()
	return newAPIRunner(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", contentType)
		w.WriteHeader(status)
		_, _ = io.WriteString(w, body)
	})
}

// newAPIRunner runs commands against this API.
func newAPIRunner(t *testing.T, api http.HandlerFunc) func(args ...string) (code int, stdout, stderr string) {
	t.Helper()
	return newInterruptibleAPIRunner(t.Context(), t, api)
}

// newInterruptibleAPIRunner does the same as newAPIRunner, and interrupts the commands when ctx ends.
func newInterruptibleAPIRunner(
	ctx context.Context, t *testing.T, api http.HandlerFunc,
) func(args ...string) (code int, stdout, stderr string) {
	t.Helper()
	srv := httptest.NewTLSServer(api)
	t.Cleanup(srv.Close)
	ca, seed := filepath.Join(t.TempDir(), "ca.crt"), filepath.Join(t.TempDir(), "me.nk")
	err := os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: srv.Certificate().Raw}), 0o600)
	if err != nil {
		t.Fatal(err)
	}
	return func(args ...string) (int, string, string) {
		a, out, errw := testApp()
		a.Clock, a.Rand = time.Now, rand.Reader
		if !localfile.Exists(seed) {
			if _, err := cmdutil.MakeIdentity(a, seed, false); err != nil {
				t.Fatal(err)
			}
		}
		code := runCommandLine(ctx, a, append(args, "--api-url", srv.URL, "--ca", ca, "--identity", seed))
		return code, out.String(), errw.String()
	}
}

// A wrong command line is refused before anything is sent or read.
func TestUsageErrorsPrecedeRequests(t *testing.T) {
	run := newAPIRunner(t, func(_ http.ResponseWriter, r *http.Request) { t.Errorf("%s %s", r.Method, r.URL) })
	for command, want := range map[string]string{
		"room set ops --max-age soon":            "unibusctl: --max-age: ",
		"room set ops --max-bytes 1TB":           "unibusctl: \"1TB\" is not a valid size",
		"backup drill none.backup --signer UABC": "unibusctl: --age-identity FILE is missing",
	} {
		if code, _, errw := run(strings.Fields(command)...); code != clierr.ExitUsage || !strings.HasPrefix(errw, want) {
			t.Errorf("%s: exit %d: %q", command, code, errw)
		}
	}
}

// A command requests only the data that it prints, and only once.
func TestCommandsSendNoExtraRequests(t *testing.T) {
	for command, want := range map[string]string{
		"room list":         "/v1/me /v1/rooms",
		"audit list":        "/v1/audit /v1/users",
		"audit list --json": "/v1/audit",
	} {
		var asked []string
		run := newAPIRunner(t, func(w http.ResponseWriter, r *http.Request) {
			asked = append(asked, r.URL.Path)
			w.Header().Set("Content-Type", "application/json")
			_, _ = io.WriteString(w, `{"user": {}, "records": [{"actor": "`+bus.SystemKey().NKey()+`"}]}`)
		})
		if code, _, errw := run(strings.Fields(command)...); code != clierr.ExitDone || strings.Join(asked, " ") != want {
			t.Errorf("%s: exit %d after %q: %s", command, code, asked, errw)
		}
	}
}

// A change that is committed but not proven makes the command exit with 3 and say what
// to do. With --json it still prints the object.
func TestUnconfirmedChangeExits3(t *testing.T) {
	run := newStaticAPIRunner(t, http.StatusAccepted, "application/json",
		`{"what":"revoked alice","revision":9,"expired":[],"verified":false,"waiting":["authcallout-n3"]}`)
	const wantStderr = "unibusctl: revoked alice: saved, but not confirmed: revision 9, still waiting for authcallout-n3\nTry: repeat unibusctl user revoke to confirm it\n"
	code, out, errw := run("user", "revoke", "alice", "--yes")
	if code != clierr.ExitUnavailable || errw != wantStderr || out != "" {
		t.Errorf("exit %d: %q %q", code, out, errw)
	}
	code, out, errw = run("user", "revoke", "alice", "--yes", "--json")
	if code != clierr.ExitUnavailable || errw != wantStderr || !strings.Contains(out,
		`"verified": false`) || !strings.Contains(out, `"revision": 9`) {
		t.Errorf("with --json: exit %d: %q %q", code, out, errw)
	}
	code, out, errw = run("api", "POST", "/v1/users/alice/revoke")
	if code != clierr.ExitUnavailable || !strings.Contains(out, `"waiting":["authcallout-n3"]`) || !strings.Contains(errw, "not confirmed") {
		t.Errorf("api: exit %d: %q %q", code, out, errw)
	}
	for _, tt := range []struct{ command, missing, next string }{
		{"user revoke alice --yes", "n3", "repeat unibusctl user revoke to confirm it; only if the node is switched off permanently, an operator runs: unibusctl cluster forget n3"},
		{"user revoke alice --yes", bus.UnknownNodes, "repeat unibusctl user revoke to confirm it"},
		{"room create ops", "", "repeat unibusctl room create to complete it; if the room exists already, it is complete"},
	} {
		body := `{"what":"x","revision":9,"expired":[],"verified":false,"waiting":["authcallout-n3"]}`
		if tt.missing != "" {
			body = fmt.Sprintf(`{"what":"x","revision":9,"expired":[],"verified":false,"servers":"2/3","unproven":[%q]}`, tt.missing)
		}
		code, _, errw := newStaticAPIRunner(t, http.StatusAccepted, "application/json", body)(strings.Fields(tt.command)...)
		if code != clierr.ExitUnavailable || !strings.Contains(errw, tt.missing) || !strings.HasSuffix(errw, "\nTry: "+tt.next+"\n") {
			t.Errorf("%s, %q: exit %d: %q", tt.command, tt.missing, code, errw)
		}
	}
}

// An interrupted command still shows a secret that the cluster has made. If the answer
// comes too late, it names the command that makes another.
func TestInterruptedCommandStillPrintsSecret(t *testing.T) {
	for name, tt := range map[string]struct {
		args       string
		late       bool
		answer     string
		wantOutput string
	}{
		"a hook":        {"hook renew alerts disk", false, `{"hook":{"room":"alerts","name":"disk"},"secret":"ubh_2","change":{"verified":true}}`, "ubh_2"},
		"a late hook":   {"hook renew alerts disk", true, "", "may or may not have been made\nTry: unibusctl hook renew alerts disk"},
		"an invite":     {"invite create", false, `{"invite":{"role":"member","token":"ubi_2"}}`, "ubi_2"},
		"a late invite": {"invite create", true, "", "may or may not have been made\nTry: unibusctl invite list"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, interrupt := context.WithCancel(t.Context())
			run := newInterruptibleAPIRunner(ctx, t, func(w http.ResponseWriter, r *http.Request) {
				_, _ = io.Copy(io.Discard, r.Body) // the end of the request is seen only after its body
				interrupt()
				if tt.late {
					<-r.Context().Done()
				}
				w.Header().Set("Content-Type", "application/json")
				_, _ = io.WriteString(w, tt.answer)
			})
			if code, out, errw := run(strings.Fields(tt.args)...); (code != clierr.ExitInterrupted && tt.late) || !strings.Contains(out+errw,
				tt.wantOutput) {
				t.Errorf("exit %d: %q %q", code, out, errw)
			}
		})
	}
}

// With --out -, stdout carries only the secret, and all other output goes to stderr.
func TestOutDashPrintsOnlySecret(t *testing.T) {
	run := newStaticAPIRunner(t, http.StatusOK, "application/json",
		`{"hook":{"room":"alerts","name":"disk"},"secret":"ubh_2","change":{"verified":true}}`)
	for _, line := range []string{
		"hook create alerts --name disk --out -", "hook renew alerts disk --out -",
		"hook renew alerts disk --out - --json",
	} {
		if code, out, errw := run(strings.Fields(line)...); code != clierr.ExitDone || out != "ubh_2\n" || !strings.Contains(errw,
			"hook disk of room alerts") {
			t.Errorf("%s: exit %d: %q %q", line, code, out, errw)
		}
	}
}

// Renewing a hook's secret keeps the file's owner and mode, so that its consumer can still read it.
func TestRenewedSecretKeepsOwnerAndMode(t *testing.T) {
	run := newStaticAPIRunner(t, http.StatusOK, "application/json",
		`{"hook":{"room":"alerts","name":"disk"},"secret":"ubh_2","change":{"verified":true}}`)
	out, owner := filepath.Join(t.TempDir(), "hook"), os.Geteuid()
	if err := os.WriteFile(out+".token", []byte("ubh_1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if owner == 0 && os.Chown(out+".token", 4711, 4711) == nil { // only root can
		owner = 4711
	}
	if err := os.Chmod(out+".token", 0o440); err != nil {
		t.Fatal(err)
	}
	code, _, errw := run("hook", "renew", "alerts", "disk", "--out", out)
	got, err := os.ReadFile(out + ".token")
	if err != nil || code != 0 || string(got) != "ubh_2\n" {
		t.Errorf("exit %d, %v: %q %q", code, err, got, errw)
	}
	for file, want := range map[string]string{
		".token": fmt.Sprint("-r--r----- ", owner),
		".auth":  fmt.Sprint("-rw------- ", os.Geteuid()),
	} {
		info, err := os.Stat(out + file)
		if err != nil {
			t.Fatal(err)
		}
		stat, _ := info.Sys().(*syscall.Stat_t)
		if is := fmt.Sprint(info.Mode(), " ", stat.Uid); is != want {
			t.Errorf("%s: %s, want %s", file, is, want)
		}
	}
}

// If apply fails after some steps, its JSON has their secrets, which cannot be shown
// again.
func TestFailedApplyStillPrintsSecrets(t *testing.T) {
	invites := 0
	run := newAPIRunner(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		switch {
		case r.Method == http.MethodGet:
			_, _ = io.WriteString(w, `{"user":{"handle":"root"}}`)
		case r.URL.Path == "/v1/batch": // the client then sends each request separately
			w.WriteHeader(http.StatusForbidden)
		case invites == 0:
			invites++
			_, _ = io.WriteString(w, `{"invite":{"handle":"yan","token":"ubi_1"}}`)
		default:
			w.Header().Set("Content-Type", "application/problem+json")
			w.WriteHeader(http.StatusForbidden)
			_, _ = io.WriteString(w, `{"type":"urn:unibus:error:forbidden","title":"Forbidden","status":403,"detail":"no"}`)
		}
	})
	file := filepath.Join(t.TempDir(), "access.yaml")
	if err := os.WriteFile(file, []byte("users: {yan: {}, zoe: {}}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	code, out, errw := run("apply", file, "--yes", "--json", "--secrets-out=-")
	var made accessapply.ApplyResult
	if err := json.Unmarshal([]byte(out), &made); err != nil || code != clierr.ExitFailed || !made.Applied || len(made.Steps) != 1 ||
		len(made.Joins) != 1 || !strings.Contains(made.Joins[0].Join, "ubi_1") || !strings.Contains(errw, "1 change was made") {
		t.Errorf("exit %d, %v: %q %q", code, err, out, errw)
	}
}

// apply repeats a revoke that is not proven, because the next plan does not contain it.
// If it stays unproven, apply exits with 3 and names the command that proves it.
func TestApplyRetriesUnconfirmedRevoke(t *testing.T) {
	const lost = `` // a 503 response after the revoke was stored
	file := filepath.Join(t.TempDir(), "access.yaml")
	if err := os.WriteFile(file, []byte("users: {root: {role: admin}, dave: {status: revoked}}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, tt := range map[string]struct {
		answers    []string // the last one is repeated
		revokes    int
		code       int
		wantOutput string
	}{
		"proven by the second": {[]string{`{"verified":false}`, `{"verified":true}`}, 2, clierr.ExitDone, ""},
		"never proven":         {[]string{`{"verified":false}`}, 2, clierr.ExitUnavailable, "revoke dave\nTry: unibusctl user revoke dave\n"},
		"answers are lost":     {[]string{lost, lost, lost, `{"verified":false}`}, 4, clierr.ExitUnavailable, "\nTry: unibusctl user revoke dave\n"}, // the client tries three times
	} {
		revokes := 0
		run := newApplyRunner(t, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			switch {
			case r.URL.Path == "/v1/users":
				status := map[bool]string{false: "active", true: "revoked"}[revokes > 0]
				_, _ = io.WriteString(w,
					`{"users":[{"handle":"root","role":"admin","status":"active"},{"handle":"dave","role":"member","status":"`+status+`"}]}`)
			case r.Method == http.MethodGet:
				_, _ = io.WriteString(w, `{"user":{"handle":"root"}}`)
			default:
				answer := tt.answers[min(revokes, len(tt.answers)-1)]
				if revokes++; answer == lost {
					w.WriteHeader(http.StatusServiceUnavailable)
				}
				_, _ = io.WriteString(w, answer)
			}
		})
		if code, out, errw := run("apply", file, "--yes",
			"--prune=1"); code != tt.code || revokes != tt.revokes || !strings.Contains(errw, tt.wantOutput) {
			t.Errorf("%s: exit %d after %d revokes: %q %q", name, code, revokes, out, errw)
		}
	}
}

// If the answer with the secret of an invite or a hook is lost, apply makes another
// secret.
func TestApplyReplacesALostSecret(t *testing.T) {
	hooks, invites := "", ""
	run := newAPIRunner(t, func(w http.ResponseWriter, r *http.Request) {
		answer := func(body string) {
			w.Header().Set("Content-Type", "application/json")
			_, _ = io.WriteString(w, body)
		}
		switch r.Method + " " + r.URL.Path {
		case "GET /v1/rooms":
			answer(`{"rooms":[{"room":"alerts","status":"active","durable":true}]}`)
		case "GET /v1/hooks":
			answer(`{"hooks":[` + hooks + `]}`)
		case "GET /v1/invites":
			answer(`{"invites":[` + invites + `]}`)
		case "POST /v1/rooms/alerts/hooks":
			hooks = `{"room":"alerts","name":"backup","topic":"backup"}`
			w.WriteHeader(http.StatusServiceUnavailable)
		case "POST /v1/rooms/alerts/hooks/backup/renew":
			answer(`{"hook":{"room":"alerts","name":"backup"},"secret":"ubh_2","change":{"verified":true}}`)
		case "POST /v1/invites":
			if invites != "" {
				answer(`{"invite":{"handle":"zoe","token":"ubi_2"}}`)
				return
			}
			invites = `{"id":"1","handle":"zoe","status":"open","role":"member","expires_at":"2999-01-01T00:00:00Z"}`
			w.WriteHeader(http.StatusServiceUnavailable)
		default: // also DELETE /v1/invites/1
			answer(`{"user":{"handle":"root"}}`)
		}
	})
	file := filepath.Join(t.TempDir(), "access.yaml")
	if err := os.WriteFile(file, []byte("users: {zoe: {}}\nrooms: {alerts: {durable: true, hooks: {backup: {}}}}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if code, out, errw := run("apply", file, "--yes", "--secrets-out=-"); code != clierr.ExitDone || !strings.Contains(out,
		"ubh_2") || !strings.Contains(out, "- withdraw the invite of zoe") || !strings.Contains(out, "ubi_2") {
		t.Errorf("exit %d: %q %q", code, out, errw)
	}
}

// The api command prints the response body unchanged. Its exit code depends on the
// HTTP status.
func TestAPIExitCodes(t *testing.T) {
	for _, tt := range []struct {
		status     int
		kind, body string
		code       int
		wantOutput string
	}{
		{200, "application/json", `{"x":1}`, 0, ""},
		{201, "application/json", `{"x":1}`, 0, ""},
		{403, "application/problem+json", `{"type":"urn:unibus:error:forbidden","title":"Forbidden","status":403,"detail":"no","hint":"ask"}`, 1, "unibusctl: no\nTry: ask\n"},
		{409, "application/problem+json", `{"type":"urn:unibus:error:conflict","title":"Conflict","status":409,"detail":"moved on"}`, 1, "unibusctl: moved on\n"},
		{503, "application/problem+json", `{"type":"urn:unibus:error:unavailable","title":"x","status":503,"detail":"no quorum"}`, 3, "unibusctl: no quorum\n"},
		{429, "application/problem+json", `{"type":"urn:unibus:error:unavailable","title":"x","status":429,"detail":"too many"}`, 3, "unibusctl: too many\n"},
		{500, "application/problem+json", `{"type":"urn:unibus:error:internal","title":"Internal Server Error","status":500,"request_id":"r7"}`, 1, "unibusctl: internal server error, request r7\n"},
		{404, "text/html", `<html>`, 1, "unibusctl: the response is not from unibus, with status 404\nTry: unibusctl env shows the address in use\n"},
	} {
		code, out, errw := newStaticAPIRunner(t, tt.status, tt.kind, tt.body)("api", "POST", "/v1/x", "--data", `{}`)
		if code != tt.code || out != tt.body+"\n" || errw != tt.wantOutput {
			t.Errorf("%d: exit %d, %q, %q", tt.status, code, out, errw)
		}
	}
}
