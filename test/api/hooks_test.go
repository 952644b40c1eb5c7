package api

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestHooks checks on a live cluster that programs that cannot sign can send to a
// durable room, and that the secret of a hook gives no other access.
func TestHooks(t *testing.T) {
	tier.Slow(t, tier.Timed)
	t.Parallel()
	h := &hookWorld{apiWorld: newAPIWorld(t, cluster.Options{Env: map[cluster.Service]map[string]string{
		cluster.Membership: {"UNIBUS_RATE_SENDER": "256:2048"}, // KiB a second and at once: storm exceeds it
	}})}
	owner := h.As(h.Alice)
	owner.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "alerts", "durable": true})
	h.AdminClient.MustChange(t, "PUT", "/v1/rooms/alerts/members/bob", jsonObject{"role": "reader"})
	for _, s := range []struct {
		name string
		test func(*testing.T)
	}{
		{"expires soon", h.checkExpiryWarning}, // logs counts the warnings
		{"printed curl command works", h.testPrintedCurlCommandWorks},
		{"duplicate alerts are stored once", h.testDuplicateAlertsAreStoredOnce},
		{"unsuitable room gets hint", h.testUnsuitableRoomGetsHint},
		{"wrong secrets get same response", h.testWrongSecretsGetSameResponse},
		{"hook key grants no access", h.testHookKeyGrantsNoAccess},
		{"revoked secret is rejected", h.testRevokedSecretIsRejected},
		{"revoke lists exposed hooks", h.testRevokeListsExposedHooks},
		{"read token only reads", h.testReadTokenOnlyReads},
		{"excess posts are rate limited", h.testExcessPostsAreRateLimited},
		{"alertmanager delivers once", h.testAlertmanagerDeliversOnce},
		{"paging survives failovers", h.testPagingSurvivesFailovers},
		{"posts survive leader election", h.testPostsSurviveLeaderElection},
		{"shutdown drains posts", h.testShutdownDrainsPosts},
		{"no secret in a log", h.checkLogsHaveNoSecret}, // last, because it searches the logs of all tests above
	} {
		t.Run(s.name, s.test)
	}
}

type hookWorld struct {
	*apiWorld
	secrets []string // all that were valid at some time
}

// create creates a hook as alice. It expires after the given seconds, or never if 0.
func (h *hookWorld) create(t *testing.T, name string, seconds int) bus.HookCreated {
	t.Helper()
	body := jsonObject{"name": name}
	if seconds > 0 {
		body["expires_in_seconds"] = seconds
	}
	var made bus.HookCreated
	h.As(h.Alice).Want(t, http.StatusCreated, "POST", "/v1/rooms/alerts/hooks", body).Decode(t, &made)
	h.secrets = append(h.secrets, made.Secret)
	return made
}

// revoke makes room for the hooks of later steps, because a room may have only ten.
func (h *hookWorld) revoke(t *testing.T, name string) {
	t.Helper()
	h.As(h.Alice).MustChange(t, "DELETE", "/v1/rooms/alerts/hooks/"+name, nil)
}

// post sends a message through a hook of a node, with the secret in a header.
func (h *hookWorld) post(t *testing.T, node int, secret, query, body string) (status int, answer string) {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, h.APIURL(node)+"/hooks"+query, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Authorization", "Bearer "+secret)
	resp, err := h.HTTP.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close() //nolint:errcheck // it was read
	raw, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	if resp.StatusCode == http.StatusServiceUnavailable && len(raw) > 0 {
		t.Errorf("a 503 with a text, which curl does not repeat: %s", raw)
	}
	return resp.StatusCode, string(raw)
}

// postUntilStored repeats a post until the message is stored, and returns its sequence number.
func (h *hookWorld) postUntilStored(t *testing.T, node int, secret, query, body string) (seq uint64) {
	t.Helper()
	cluster.WaitFor(t, 20*time.Second, "a message to be stored", func() error {
		status, answer := h.post(t, node, secret, query, body)
		var out struct {
			Room string
			Seq  uint64
		}
		if status != http.StatusOK || json.Unmarshal([]byte(answer), &out) != nil || out.Room != "alerts" || out.Seq == 0 {
			return fmt.Errorf("%d %s", status, answer)
		}
		seq = out.Seq
		return nil
	})
	return seq
}

// A hook that expires soon warns its room once: with its next message, or without one if
// it sends nothing.
func (h *hookWorld) checkExpiryWarning(t *testing.T) {
	h.As(h.Alice).Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "quiet", "durable": true})
	now := time.Now().UTC().Truncate(time.Millisecond)
	end := now.Add(time.Hour)
	old := func(name bus.HookName, secret string) {
		k := record.RandomPublicKey()
		h.write(t, record.User{
			V: record.UserVersion, Key: k, Handle: record.HookHandle(k), Role: bus.Member, Status: bus.Active, CreatedAt: now,
			CreatedBy: "direct", ExpiresAt: &end,
			Hook: &record.Hook{
				Room: "quiet", Name: name, Topic: string(name),
				Secrets: []record.HookSecret{{
					SHA256: record.HashHookSecret(secret), MadeAt: now.Add(-24 * time.Hour),
					SeenBy: "direct",
				}},
			},
		})
	}
	old("silent", record.NewHookSecret())
	cluster.WaitFor(t, 30*time.Second, "the warning", func() error { return h.checkWarnings(t, "[this hook expires at 20") })
	secret := record.NewHookSecret() // the nodes look again in ten seconds
	old("talks", secret)
	cluster.WaitFor(t, 5*time.Second, "a message with a warning", func() error {
		if status, answer := h.post(t, 1, secret, "", "42 GB"); status != http.StatusOK {
			return fmt.Errorf("%d %s", status, answer)
		}
		return nil
	})
}

// checkWarnings returns nil if the messages of the room quiet begin with these texts.
func (h *hookWorld) checkWarnings(t *testing.T, texts ...string) error {
	history, _, err := h.SDK(t, h.Alice).Messages(t.Context(), "quiet", sdk.MessageQuery{})
	if err != nil || !slices.EqualFunc(history, texts,
		func(m bus.StoredMessage, text string) bool { return strings.HasPrefix(string(m.Data), text) }) {
		return fmt.Errorf("%d messages %+v %w", len(history), history, err)
	}
	return nil
}

// write stores the record of a user.
func (h *hookWorld) write(t *testing.T, u record.User) {
	t.Helper()
	js, err := jetstream.New(h.Ops())
	if err == nil {
		_, err = js.Publish(t.Context(), stream.Subject(stream.Users, u.Key.Hex()), mustJSON(t, u))
	}
	if err != nil {
		t.Fatal(err)
	}
}

// The curl command that `unibusctl hook create` prints works at once, also while the first
// node is off. Members receive its message under the name of the hook.
func (h *hookWorld) testPrintedCurlCommandWorks(t *testing.T) {
	heard := make(chan sdk.Message, 10)
	hearing, err := h.OpenRoom(t, h.Bob, "alerts").Subscribe(t.Context(), sdk.SubscribeOptions{}, func(m sdk.Message) { heard <- m })
	if err != nil {
		t.Fatal(err)
	}
	defer hearing.Unsubscribe()
	files := filepath.Join(t.TempDir(), "hook")
	as := map[string]string{"UNIBUS_IDENTITY": h.Alice.SeedFile(t)}
	r := h.CLIEnvironment(as, nil, "hook", "create", "alerts", "--name", "backup", "--expires", "365d", "--out", files)
	token, err := os.ReadFile(files + ".token")
	if r.Code != 0 || err != nil || strings.Contains(r.Stdout+r.Stderr, strings.TrimSpace(string(token))) {
		t.Fatalf("exit %d, %v\n%s%s", r.Code, err, r.Stdout, r.Stderr)
	}
	h.secrets = append(h.secrets, strings.TrimSpace(string(token)))
	if info, err := os.Stat(files + ".auth"); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%v %v", info, err)
	}
	line := ""
	for l := range strings.Lines(r.Stdout) {
		if strings.Contains(l, "curl ") {
			line = strings.Replace(l, h.APIURL(1), "https://127.0.0.1:1", 1)
		}
	}
	if _, err := exec.LookPath("curl"); err != nil {
		t.Skip("there is no curl (Debian: apt-get install curl)")
	}
	out, err := exec.CommandContext(t.Context(), "sh", "-c", line).CombinedOutput()
	if err != nil || !strings.Contains(string(out), `{"room":"alerts","seq":`) {
		t.Fatalf("%s%v: %s", line, err, out)
	}
	select {
	case m := <-heard:
		if string(m.Data) != "it works" || m.Topic != "backup" {
			t.Errorf("heard %+v", m)
		}
	case <-time.After(cluster.Patience):
		t.Error("nobody hears the hook")
	}
	r = h.CLIEnvironment(as, nil, "room", "history", "alerts", "--limit", "1")
	if !strings.Contains(r.Stdout, "backup (hook) backup: it works") {
		t.Errorf("%s%s", r.Stdout, r.Stderr)
	}
	if h.postUntilStored(t, 3, strings.TrimSpace(string(token)), "?topic=db.db1", "42 GB"); (<-heard).Topic != "db.db1" {
		t.Error("?topic= places nothing")
	}
	if status, text := h.post(t, 2, strings.TrimSpace(string(token)), "?topic=a..b",
		"x"); status != http.StatusBadRequest || !strings.Contains(text, "topic") {
		t.Errorf("a wrong topic: %d %s", status, text)
	}
}

// alertmanagerPayload returns the body that one member of an Alertmanager pair sends.
func alertmanagerPayload(member, status string) string {
	return `{"receiver":"unibus","status":"` + status + `","alerts":[{"status":"` + status + `","labels":{"alertname":"DiskFull","instance":"db1"},` +
		`"annotations":{"summary":"/var is full"},"startsAt":"2026-12-17T10:00:00Z","endsAt":"0001-01-01T00:00:00Z","fingerprint":"a1"}],` +
		`"externalURL":"http://` + member + `:9093","version":"4","groupKey":"{}:{}"}`
}

// If both members of an Alertmanager pair send an alert to all nodes at the same
// moment, the room stores one message.
func (h *hookWorld) testDuplicateAlertsAreStoredOnce(t *testing.T) {
	made := h.create(t, "pair", 0)
	var asking sync.WaitGroup
	seqs := make([]uint64, 12)
	for i := range seqs {
		asking.Go(func() {
			seqs[i] = h.postUntilStored(t, i%3+1, made.Secret, "", alertmanagerPayload(fmt.Sprintf("am%d", i%2), "firing"))
		})
	}
	asking.Wait()
	for _, seq := range seqs {
		if seq != seqs[0] {
			t.Fatalf("stored as %v", seqs)
		}
	}
	end := h.postUntilStored(t, 1, made.Secret, "", alertmanagerPayload("am1", "resolved"))
	if end == seqs[0] {
		t.Error("the end of an alert is taken for its beginning")
	}
	history, err := h.OpenRoom(t, h.Bob, "alerts").History(t.Context(), sdk.MessageQuery{Newest: true, Limit: 2})
	if err != nil || len(history) != 2 {
		t.Fatal(history, err)
	}
	// GitHub signs, and sends no secret.
	var signed bus.HookCreated
	h.As(h.Alice).Want(t, http.StatusCreated, "POST", "/v1/rooms/alerts/hooks",
		jsonObject{"name": "github", "signed": true}).Decode(t, &signed)
	for key, want := range map[string]int{record.HookSigningKey(signed.Secret): http.StatusOK, signed.Secret: http.StatusNotFound} {
		mac := hmac.New(sha256.New, []byte(key))
		mac.Write([]byte("signed"))
		r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, h.APIURL(2)+"/hooks/"+string(signed.Hook.Handle),
			strings.NewReader("signed"))
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("X-Hub-Signature-256", "sha256="+hex.EncodeToString(mac.Sum(nil)))
		resp, err := h.HTTP.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		if _ = resp.Body.Close(); resp.StatusCode != want {
			t.Errorf("a signed message: %s, want %d", resp.Status, want)
		}
	}
	// An alert that returns to an earlier state is stored again, however soon. A late duplicate from the other
	// Alertmanager of the pair is not.
	for i := range 3 {
		if again := h.postUntilStored(t, i+1, made.Secret, "", alertmanagerPayload("am1", "firing")); (i == 0 &&
			again <= end) || (i > 0 && again != seqs[0]) {
			t.Errorf("an alert that fires again has %d after %d", again, end)
		}
	}
	if late := h.postUntilStored(t, 3, made.Secret, "", alertmanagerPayload("am0", "resolved")); late != end {
		t.Errorf("the end of an alert is told again as %d", late)
	}
	known := map[uint64]bool{}
	for _, state := range []string{"BACKUP", "MASTER", "BACKUP"} {
		known[h.postUntilStored(t, 1, made.Secret, "", "lb1 is "+state)] = true
	}
	if len(known) != 3 {
		t.Errorf("of three states, %d are stored", len(known))
	}
	text, original := bus.SplitOriginal(history[0].Header.Get(bus.OriginalHeader), history[0].Data)
	if history[0].Sender != made.Hook.SignPub ||
		!strings.HasPrefix(string(text), "FIRING DiskFull: /var is full (instance=db1)") || !json.Valid(original) {
		t.Errorf("%s\n%s", text, original)
	}
}

// If a room cannot have a hook, the error has a command that works instead.
func (h *hookWorld) testUnsuitableRoomGetsHint(t *testing.T) {
	as := map[string]string{"UNIBUS_IDENTITY": h.Alice.SeedFile(t)}
	for _, c := range []struct{ room, flag, next string }{
		{"plain", "", "unibusctl room set plain --durable"},
		{"vault", "--encrypted", "unibusctl room pub vault"},
	} {
		args := []string{"room", "create", c.room}
		if c.flag != "" {
			args = append(args, c.flag, "--durable")
		}
		if r := h.CLIEnvironment(as, nil, args...); r.Code != 0 {
			t.Fatal(r.Stderr)
		}
		if r := h.CLIEnvironment(as, nil, "hook", "create", c.room, "--name", "x"); r.Code != 1 || r.Stdout != "" ||
			!strings.Contains(r.Stderr, c.next) {
			t.Errorf("%s: exit %d: %s%s", c.room, r.Code, r.Stdout, r.Stderr)
		}
	}
}

// Every request without a valid secret gets the same response, on each node.
func (h *hookWorld) testWrongSecretsGetSameResponse(t *testing.T) {
	const want = "no such hook, or it has expired or was revoked: see unibusctl hook list"
	made := h.create(t, "guessed", 0)
	for i := range 1000 {
		secret := record.NewHookSecret()
		switch i % 5 {
		case 1:
			secret = made.Secret[:len(made.Secret)-1]
		case 2:
			secret = strings.ToUpper(made.Secret)
		case 3:
			secret = made.Hook.NKey
		case 4:
			secret = ""
		}
		if status, answer := h.post(t, i%3+1, secret, "?topic=.", "x"); status != http.StatusNotFound || answer != want {
			t.Fatalf("%q: %d %s", secret, status, answer)
		}
	}
	if r, err := h.HTTP.Get(h.APIURL(1) + "/hooks/" + made.Secret); err != nil || r.StatusCode != http.StatusMethodNotAllowed { //nolint:bodyclose // empty
		t.Errorf("GET: %v %v", r, err)
	}
}

// The key of a hook can neither connect nor sign requests, even if the hook's record
// says that it is an admin. Nobody holds the key of a real hook, so this test writes a
// record for a key of its own.
func (h *hookWorld) testHookKeyGrantsNoAccess(t *testing.T) {
	p, secret := team.NewPerson(t, "hook-0000000000"), record.NewHookSecret()
	now := time.Now().UTC().Truncate(time.Millisecond)
	h.write(t, record.User{
		V: record.UserVersion, Key: p.Key(), Handle: "hook-0000000000", Role: bus.Admin, Status: bus.Active, CreatedAt: now,
		CreatedBy: "direct",
		Hook: &record.Hook{
			Room: "alerts", Name: "held", Topic: "held",
			Secrets: []record.HookSecret{{SHA256: record.HashHookSecret(secret), MadeAt: now, SeenBy: "direct"}},
		},
	})
	h.AddUser("later") // this returns when all services have the records before it, too
	for _, node := range h.Nodes() {
		if v, err := h.TryLogin(node, p); v != team.LoginDenied {
			t.Errorf("n%d: a hook connects: %s %v", node, v, err)
		}
		for _, path := range []string{"/v1/me", "/v1/users", "/v1/rooms/alerts/messages"} {
			if r := h.API(node, p).Do(t, "GET", path, nil); r.Status != http.StatusUnauthorized {
				t.Errorf("n%d: a hook signs: %s", node, r)
			}
		}
	}
	h.postUntilStored(t, 1, secret, "", "as a hook")
	h.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "ops"})
	for _, c := range []struct {
		method, path string
		body         any
	}{
		{"PUT", "/v1/rooms/ops/members/" + p.Name, jsonObject{"role": "owner"}},
		{"PUT", "/v1/rooms/alerts/members/" + p.Name, jsonObject{"role": "owner"}},
		{"POST", "/v1/rooms", jsonObject{"room": "owned", "owner": p.Name}},
		{"PATCH", "/v1/users/" + p.Name, jsonObject{"role": "member"}},
		{"POST", "/v1/users/" + p.Name + "/rotate", jsonObject{"sign_pub": team.NewPerson(t, "next").Key().NKey()}},
	} {
		if r := h.AdminClient.Do(t, c.method, c.path, c.body); r.Status != http.StatusConflict ||
			!strings.Contains(string(r.Body), "hook held") {
			t.Errorf("%s %s: %s", c.method, c.path, r)
		}
	}
	h.AdminClient.MustChange(t, "POST", "/v1/users/"+p.Name+"/revoke", nil)
}

// After a revoke has returned or a hook has expired, no node accepts its secrets. A
// secret that was replaced stays valid for a while.
func (h *hookWorld) testRevokedSecretIsRejected(t *testing.T) {
	everywhere := func(what, secret string, want int) {
		t.Helper()
		for _, node := range h.Nodes() {
			if status, answer := h.post(t, node, secret, "", what+fmt.Sprint(node)); status != want {
				t.Errorf("n%d, %s: %d %s, want %d", node, what, status, answer, want)
			}
		}
	}
	owner := h.As(h.Alice)
	for i := range 5 {
		made := h.create(t, "short", 0)
		h.postUntilStored(t, i%3+1, made.Secret, "", "good")
		var renewed bus.HookCreated
		owner.Want(t, http.StatusOK, "POST", "/v1/rooms/alerts/hooks/short/renew", jsonObject{}).Decode(t, &renewed)
		everywhere("replaced", made.Secret, http.StatusOK)
		everywhere("new", renewed.Secret, http.StatusOK)
		owner.MustChange(t, "DELETE", "/v1/rooms/alerts/hooks/short", nil)
		everywhere("revoked", renewed.Secret, http.StatusNotFound)
		everywhere("revoked and replaced", made.Secret, http.StatusNotFound)
	}
	brief := h.create(t, "brief", 1)
	cluster.WaitFor(t, 10*time.Second, "a hook to expire", func() error {
		if time.Now().After(*brief.Hook.ExpiresAt) {
			return nil
		}
		return errors.New("it has not")
	})
	everywhere("expired", brief.Secret, http.StatusNotFound)
}

// When a user loses access, unibusctl lists the hooks whose secret they have seen. The
// flag --known-secrets end revokes these hooks too.
func (h *hookWorld) testRevokeListsExposedHooks(t *testing.T) {
	carol := h.Add(t, "carol")
	h.AdminClient.MustChange(t, "PUT", "/v1/rooms/alerts/members/carol", jsonObject{"role": "owner"})
	var made bus.HookCreated
	h.As(carol).Want(t, http.StatusCreated, "POST", "/v1/rooms/alerts/hooks", jsonObject{"name": "carols"}).Decode(t, &made)
	as := map[string]string{"UNIBUS_IDENTITY": h.Admin.SeedFile(t)}
	file := "rooms: {alerts: {durable: true, members: {carol: reader}}}"
	for _, args := range [][]string{
		{"apply", "-", "--yes"},
		{"room", "remove", "alerts", "carol"},
		{"user", "suspend", "carol"},
		{"user", "revoke", "carol", "--known-secrets", "keep", "--yes"},
	} {
		if r := h.CLIEnvironment(as, strings.NewReader(file), args...); r.Code != 0 ||
			!strings.Contains(r.Stdout, "unibusctl hook renew alerts carols") {
			t.Errorf("%s: exit %d: %s%s", args, r.Code, r.Stdout, r.Stderr)
		}
	}
	h.postUntilStored(t, 1, made.Secret, "", "still there")
	if r := h.CLI("--direct", "user", "revoke", "carol", "--known-secrets", "end", "--yes"); r.Code != 0 ||
		!strings.Contains(r.Stderr, "Revoked hook carols") {
		t.Errorf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	if status, answer := h.post(t, 2, made.Secret, "", "gone"); status != http.StatusNotFound {
		t.Errorf("%d %s", status, answer)
	}
}

// read fetches messages from a node with a read token.
func (h *hookWorld) read(ctx context.Context, t *testing.T, node int, secret, query string) (status int, answer string) {
	t.Helper()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, h.APIURL(node)+"/read"+query, nil)
	if err != nil {
		t.Error(err)
		return 0, ""
	}
	r.Header.Set("Authorization", "Bearer "+secret)
	resp, err := h.HTTP.Do(r)
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close() //nolint:errcheck // it was read
	raw, err := io.ReadAll(resp.Body)
	if err != nil {
		return 0, err.Error()
	}
	return resp.StatusCode, string(raw)
}

// A program with a read token gets the messages of the room, and can do nothing else. It stops when whoever
// has seen the secret leaves. The job in docs/rooms/webhooks.md gets every message once, while another hook writes
// and the nodes die in turn.
func (h *hookWorld) testReadTokenOnlyReads(t *testing.T) {
	dave := h.Add(t, "dave")
	h.AdminClient.MustChange(t, "PUT", "/v1/rooms/alerts/members/dave", jsonObject{"role": "owner"})
	writes := h.create(t, "source", 0)
	dir := t.TempDir()
	as := map[string]string{"UNIBUS_IDENTITY": dave.SeedFile(t)}
	if r := h.CLIEnvironment(as, nil, "hook", "create", "alerts", "--name", "tickets", "--read", "--out",
		filepath.Join(dir, "hook")); r.Code != 0 || !strings.Contains(r.Stdout, "/read") {
		t.Fatalf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	raw, err := os.ReadFile(filepath.Join(dir, "hook.token"))
	if err != nil {
		t.Fatal(err)
	}
	secret := strings.TrimSpace(string(raw))
	h.secrets = append(h.secrets, secret)
	for what, c := range map[string]struct {
		args []string
		as   *team.Person
	}{
		"an admin who is no member": {[]string{"hook", "create", "alerts", "--name", "x", "--read"}, h.Admin},
		"an encrypted room":         {[]string{"hook", "create", "vault", "--name", "x", "--read"}, h.Alice},
		"a topic":                   {[]string{"hook", "create", "alerts", "--name", "x", "--read", "--topic", "y"}, h.Alice},
		"an admin who renews":       {[]string{"hook", "renew", "alerts", "tickets"}, h.Admin},
		"an operator":               {[]string{"--direct", "hook", "renew", "alerts", "tickets"}, h.Admin},
	} {
		if r := h.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": c.as.SeedFile(t)}, nil, c.args...); (r.Code != 1 &&
			r.Code != 2) || strings.Contains(r.Stdout, "ubh_") {
			t.Errorf("%s gets a secret: exit %d: %s%s", what, r.Code, r.Stdout, r.Stderr)
		}
	}
	for what, c := range map[string]struct {
		status int
		ask    func() (int, string)
	}{
		"sending to read":   {http.StatusNotFound, func() (int, string) { return h.post(t, 1, secret, "", "x") }},
		"reading to send":   {http.StatusNotFound, func() (int, string) { return h.read(t.Context(), t, 2, writes.Secret, "") }},
		"no secret":         {http.StatusNotFound, func() (int, string) { return h.read(t.Context(), t, 3, "", "") }},
		"no place":          {http.StatusBadRequest, func() (int, string) { return h.read(t.Context(), t, 3, secret, "?from=-1") }},
		"a wait of an hour": {http.StatusBadRequest, func() (int, string) { return h.read(t.Context(), t, 3, secret, "?wait=3600") }},
		"a later place":     {http.StatusConflict, func() (int, string) { return h.read(t.Context(), t, 3, secret, "?wait=0&from=1000000000") }},
	} {
		if status, answer := c.ask(); status != c.status {
			t.Errorf("%s: %d %s", what, status, answer)
		}
	}
	if r := h.CLIEnvironment(as, nil, "room", "members", "alerts"); !strings.Contains(r.Stdout, "tickets (hook)") {
		t.Errorf("the members do not see who reads: %s%s", r.Stdout, r.Stderr)
	}
	if r := h.CLI("--direct", "audit", "list", "--action", "hook.create"); !strings.Contains(r.Stdout, "which reads the room") {
		t.Errorf("the audit does not say who reads: %s%s", r.Stdout, r.Stderr)
	}

	h.readAll(t, dir, writes.Secret)
	// This change waits out the lease of the service that readAll has killed, so that the removal below can wait only for readers.
	h.AdminClient.MustChange(t, "PATCH", "/v1/rooms/alerts", jsonObject{"description": "read by a job"})

	_, answer := h.read(t.Context(), t, 1, secret, "?from=new")
	place := strings.Trim(answer, "{\"next:}\n")
	waits := func(node int) chan string {
		out := make(chan string, 1)
		go func() {
			status, answer := h.read(t.Context(), t, node, secret, "?wait=50&from="+place)
			out <- fmt.Sprint(status, " ", answer)
		}()
		return out
	}
	waiting := []chan string{waits(1), waits(2), waits(3)}
	seq := h.postUntilStored(t, 2, writes.Secret, "?topic=db", "at last")
	for i, w := range waiting {
		if got := <-w; !strings.HasPrefix(got, `200 {"room":"alerts","handle":"hook-`) ||
			!strings.Contains(got, `"topic":"db"`) || !strings.HasSuffix(got, fmt.Sprintf("\n{\"next\":%d}\n", seq+1)) {
			t.Errorf("n%d: %s", i+1, got)
		}
	}
	place = fmt.Sprint(seq + 1)
	waiting = []chan string{waits(1), waits(2), waits(3)}
	begun := time.Now()
	removed := h.CLI("--direct", "room", "remove", "alerts", "dave")
	if removed.Code != 0 || !strings.Contains(removed.Stdout, "hook tickets reads room alerts no more") ||
		time.Since(begun) > cluster.Patience {
		t.Errorf("exit %d after %s: %s%s", removed.Code, time.Since(begun), removed.Stdout, removed.Stderr)
	}
	h.postUntilStored(t, 1, writes.Secret, "", "not for dave")
	for i, w := range waiting {
		if got := <-w; !strings.HasPrefix(got, "404 ") {
			t.Errorf("n%d reads after dave has left: %s", i+1, got)
		}
	}
	h.AdminClient.MustChange(t, "PUT", "/v1/rooms/alerts/members/dave", jsonObject{"role": "owner"})
	if status, answer := h.read(t.Context(), t, 1, secret, "?wait=0"); status != http.StatusNotFound {
		t.Errorf("it reads after dave has left and returned: %d %s", status, answer)
	}
	var renewed bus.HookCreated
	h.As(h.Alice).Want(t, http.StatusOK, "POST", "/v1/rooms/alerts/hooks/tickets/renew", jsonObject{}).Decode(t, &renewed)
	h.secrets = append(h.secrets, renewed.Secret)
	if status, answer := h.read(t.Context(), t, 3, renewed.Secret, "?wait=0&from="+place); status != http.StatusOK ||
		!strings.Contains(answer, "not for dave") {
		t.Errorf("renewed: %d %s", status, answer)
	}
}

// readAll runs the job of docs/rooms/webhooks.md while a hook writes and the nodes are killed in turn. It
// must hand over exactly what the room stores, in that order.
func (h *hookWorld) readAll(t *testing.T, dir, source string) {
	if _, err := exec.LookPath("curl"); err != nil {
		t.Log("there is no curl (Debian: apt-get install curl)")
		return
	}
	messages, deaths, dies := 300, 1, []cluster.Service{cluster.Membership}
	if cluster.Full {
		messages, deaths, dies = 20_000, 9, nil // all of a node
	}
	_, job, _ := strings.Cut(cluster.ReadRepositoryFile(t, "docs/rooms/webhooks.md"), "```sh\n")
	job, _, found := strings.Cut(job, "```")
	for from, to := range map[string]string{
		"/var/lib/tickets": dir, "https://n1:8470": h.APIURL(1), "https://n2:8470": h.APIURL(2), "https://n3:8470": h.APIURL(3), "client-ca.crt": h.CA(),
	} {
		found = found && strings.Contains(job, from)
		job = strings.ReplaceAll(job, from, to)
	}
	if !found {
		t.Fatalf("docs/rooms/webhooks.md has no such job:\n%s", job)
	}
	for file, text := range map[string]string{"job": job, "handle": "#!/bin/sh\ncat >> heard\n", "next": "new\n"} {
		if err := os.WriteFile(filepath.Join(dir, file), []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	run := func(ctx context.Context) error {
		out, err := exec.CommandContext(ctx, filepath.Join(dir, "job")).CombinedOutput()
		if err != nil {
			err = fmt.Errorf("%w: %s", err, out)
		}
		return err
	}
	if err := run(t.Context()); err != nil {
		t.Fatal(err)
	}
	begins := h.postUntilStored(t, 1, source, "", "message 0 of 0")
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var reading, writing sync.WaitGroup
	runs, failed := 0, 0
	reading.Go(func() {
		for ctx.Err() == nil {
			if runs++; run(t.Context()) != nil { // cron tries again
				failed++
			}
			cluster.Wait(ctx, 200*time.Millisecond)
		}
	})
	var mu sync.Mutex
	told := map[string]bool{} // by the room, as stored
	const writers = 20
	for w := range writers {
		writing.Go(func() {
			for i, node := 0, w%3+1; i < messages/writers; {
				body := fmt.Sprintf("message %d of %d", i, w+1)
				r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, h.APIURL(node)+"/hooks", strings.NewReader(body))
				if err != nil {
					t.Error(err)
					return
				}
				r.Header.Set("Authorization", "Bearer "+source)
				resp, err := h.HTTP.Do(r)
				if err == nil {
					_ = resp.Body.Close()
				}
				if err != nil || resp.StatusCode != http.StatusOK {
					node = node%3 + 1
					cluster.Wait(t.Context(), 50*time.Millisecond)
					continue
				}
				mu.Lock()
				told[body] = true
				mu.Unlock()
				i++
			}
		})
	}
	for i := range deaths {
		h.Kill(i%3+1, dies...)
		cluster.Wait(t.Context(), time.Second)
		h.StartNode(i%3+1, dies...)
		h.WaitHealthy(time.Minute)
	}
	writing.Wait()
	end := h.postUntilStored(t, 1, source, "", "the end")
	stop()
	reading.Wait()
	if err := run(t.Context()); err != nil {
		t.Fatal(err)
	}
	heard, err := os.ReadFile(filepath.Join(dir, "heard"))
	if err != nil {
		t.Fatal(err)
	}
	next, wrong := begins, 0
	for line := range strings.Lines(string(heard)) {
		var m struct {
			Seq  uint64
			Text string
		}
		if err := json.Unmarshal([]byte(line), &m); err != nil || m.Seq != next {
			if wrong++; wrong < 10 {
				t.Errorf("message %d where %d comes next: %v", m.Seq, next, err)
			}
		}
		next = m.Seq + 1
		delete(told, m.Text)
	}
	if next != end+1 || len(told) > 0 {
		t.Errorf("%d messages from %d to %d are read until %d; %d were stored and not read", end+1-begins, begins, end, next, len(told))
	}
	t.Logf("%d messages, %d deaths of nodes, %d runs of the job, of which %d failed: none lost, none twice", end+1-begins,
		deaths, runs, failed)
}

// If a hook sends more than it may, the excess is refused, and stored when the program
// repeats it. A large message is stored whole or rejected.
func (h *hookWorld) testExcessPostsAreRateLimited(t *testing.T) {
	made := h.create(t, "storm", 0)
	refused := 0
	// Six posts exceed the burst. If the machine stalls meanwhile, the hook's allowance refills, and more posts are needed.
	for i := 0; i < 6 || (refused == 0 && i < 18); i++ {
		body := fmt.Sprintf("%d %s", i, strings.Repeat("x", 600<<10))
		cluster.WaitFor(t, 30*time.Second, "a large message to be stored", func() error {
			status, answer := h.post(t, 1, made.Secret, "", body)
			if status == http.StatusServiceUnavailable {
				refused++
				cluster.Wait(t.Context(), 300*time.Millisecond) // as a program does before it repeats the message
			}
			if status != http.StatusOK {
				return fmt.Errorf("%d %s", status, answer)
			}
			return nil
		})
	}
	if refused == 0 {
		t.Error("nothing was beyond what a hook may send")
	}
	document := func(size int) string { return `{"text":"many alerts","more":"` + strings.Repeat("y", size) + `"}` }
	seq := h.postUntilStored(t, 2, made.Secret, "", document(100<<10))
	for _, body := range []string{document(1300 << 10), strings.Repeat("y", 1_500_000), strings.Repeat("y", 3<<20)} {
		if status, answer := h.post(t, 2, made.Secret, "", body); status != http.StatusRequestEntityTooLarge {
			t.Errorf("an oversized message of %d bytes gets %d %s", len(body), status, answer)
		}
	}
	history, err := h.OpenRoom(t, h.Bob, "alerts").History(t.Context(), sdk.MessageQuery{After: seq - 1, Limit: 10})
	if err != nil || len(history) != 1 || string(history[0].Data) != "many alerts\n"+document(100<<10) {
		t.Errorf("%d messages, %v", len(history), err)
	}
	// The newest messages include the newest one, however large the ones before it
	// are.
	history, err = h.OpenRoom(t, h.Bob, "alerts").History(t.Context(), sdk.MessageQuery{Newest: true, Limit: 100})
	if n := len(history); err != nil || n == 0 || history[n-1].Seq != seq {
		t.Errorf("the newest of %d messages is not %d: %v", n, seq, err)
	}
	as := map[string]string{"UNIBUS_IDENTITY": h.Bob.SeedFile(t)}
	if r := h.CLIEnvironment(as, nil, "room", "history", "alerts", "--limit", "7"); strings.Count(r.Stdout, " storm:") != 7 {
		t.Errorf("room history --limit 7 has %d lines: %s", strings.Count(r.Stdout, "\n"), r.Stderr)
	}
}

// A node that stops stores the messages of hooks until it closes its listener. A second
// signal ends it at once.
func (h *hookWorld) testShutdownDrainsPosts(t *testing.T) {
	made := h.create(t, "late", 0)
	h.SetEnv(2, cluster.Membership, "UNIBUS_DRAIN_DELAY", "1m")
	h.Term(2, cluster.Membership)
	h.StartNode(2, cluster.Membership)
	h.WaitHealthy(30 * time.Second)
	h.postUntilStored(t, 2, made.Secret, "", "it records")
	if err := syscall.Kill(h.PID(2, cluster.Membership), syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, 5*time.Second, "the node to say that it stops", func() error {
		if h.Ready(t.Context(), 2) == nil {
			return errors.New("it is ready")
		}
		return nil
	})
	if status, _ := h.post(t, 2, made.Secret, "", "it stops"); status != http.StatusOK {
		t.Errorf("a stopping node answers %d", status)
	}
	h.Term(2, cluster.Membership)
}

// Many programs send an event only once, and hang up after 5 s. Every event is stored by a
// node whose own server lives, while the server that leads the room is killed ten times.
func (h *hookWorld) testPostsSurviveLeaderElection(t *testing.T) {
	cluster.RequireFull(t)
	const kills = 10
	made := h.create(t, "event", 0)
	after := h.postUntilStored(t, 1, made.Secret, "", "before")
	var mu sync.Mutex
	answers, events := map[string]int{}, map[string]bool{} // events: whether the room has it
	once := func(node int, event string) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 5*time.Second)
		defer cancel()
		r, err := http.NewRequestWithContext(ctx, http.MethodPost, h.APIURL(node)+"/hooks", strings.NewReader(event))
		if err != nil {
			t.Error(err)
			return
		}
		r.Header.Set("Authorization", "Bearer "+made.Secret)
		answer := "hung up"
		if resp, err := h.HTTP.Do(r); err == nil {
			answer = resp.Status
			_ = resp.Body.Close()
		} else if ctx.Err() == nil {
			answer = err.Error()
		}
		mu.Lock()
		defer mu.Unlock()
		answers[answer]++
		events[event] = false
	}
	for k := range kills {
		leader, next := 0, 0
		cluster.WaitReady(t, 20*time.Second, "a leader of the room", func() (err error) {
			leader, err = h.streamLeader(t.Context(), 1, protocol.RoomStream("alerts"))
			return err
		})
		ctx, stop := context.WithCancel(t.Context())
		var sending sync.WaitGroup
		for _, node := range slices.DeleteFunc(h.Nodes(), func(i int) bool { return i == leader }) {
			next = node
			sending.Go(func() {
				for n := 0; ctx.Err() == nil; n++ {
					sending.Go(func() { once(node, fmt.Sprintf("event %d of n%d at death %d", n, node, k)) })
					cluster.Wait(ctx, 200*time.Millisecond)
				}
			})
		}
		cluster.Wait(t.Context(), time.Second)
		h.Kill(leader, cluster.NATS)
		cluster.WaitReady(t, 30*time.Second, "another leader", func() error {
			now, err := h.streamLeader(t.Context(), next, protocol.RoomStream("alerts"))
			if err == nil && now == leader {
				err = errors.New("it is dead")
			}
			return err
		})
		cluster.Wait(t.Context(), time.Second)
		stop()
		sending.Wait()
		h.StartNode(leader)
		h.WaitHealthy(time.Minute)
	}
	room, twice := h.OpenRoom(t, h.Bob, "alerts"), 0
	cluster.WaitFor(t, 20*time.Second, "all events", func() error {
		for {
			page, err := room.History(t.Context(), sdk.MessageQuery{After: after, Limit: 100})
			if err != nil {
				return err
			}
			for _, m := range page {
				if stored, sent := events[string(m.Data)]; stored {
					twice++
				} else if sent {
					events[string(m.Data)] = true
				}
				after = m.Seq
			}
			if len(page) == 0 {
				break
			}
		}
		lost := []string{}
		for event, stored := range events {
			if !stored {
				lost = append(lost, event)
			}
		}
		if len(lost) > 0 {
			return fmt.Errorf("%d of %d are lost: %.10q; the answers were %v", len(lost), len(events), lost, answers)
		}
		return nil
	})
	t.Logf("%d events over %d deaths of the leader, none lost, %d stored twice; the answers were %v", len(events), kills, twice, answers)
	if twice > 0 {
		t.Errorf("%d events are stored twice", twice)
	}
}

// streamLeader returns the node that leads a stream of account BUS, as the server of node i knows it.
func (h *hookWorld) streamLeader(ctx context.Context, i int, stream string) (int, error) {
	body, err := h.Monitor(ctx, i, "/jsz?acc=BUS&streams=true")
	if err != nil {
		return 0, err
	}
	_, of, _ := strings.Cut(string(body), fmt.Sprintf("%q: %q", "name", stream))
	_, of, _ = strings.Cut(of, `"leader": "`)
	leader, _, _ := strings.Cut(of, `"`)
	for _, i := range h.Nodes() {
		if h.Node(i) == leader {
			return i, nil
		}
	}
	return 0, fmt.Errorf("%s has the leader %q", stream, leader)
}

// No log of a service contains a secret.
func (h *hookWorld) checkLogsHaveNoSecret(t *testing.T) {
	if err := h.checkWarnings(t, "[this hook expires at 20", "42 GB\n[this hook expires at 20"); err != nil {
		t.Error(err)
	}
	for _, node := range h.Nodes() {
		for _, s := range []cluster.Service{cluster.NATS, cluster.Authcallout, cluster.Membership} {
			log, err := os.ReadFile(h.LogFile(node, s))
			if err != nil {
				t.Fatal(err)
			}
			for _, secret := range h.secrets {
				if bytes.Contains(log, []byte(secret)) {
					t.Errorf("the log of %s of n%d has a secret", s, node)
				}
			}
		}
	}
}

// startAlertmanager starts a real Alertmanager, configured as in docs/rooms/webhooks.md with other times
// of its route, which sends through a load balancer. It returns a function that reports a problem
// until a time, and the log of the load balancer.
func (h *hookWorld) startAlertmanager(t *testing.T, secret, route string) (alert func(name string, ends time.Time), log string) {
	t.Helper()
	config := regexp.MustCompile(`(?m)^  group_(wait|interval): .*\n`).ReplaceAllString(guideYAML(t, 1), "")
	return h.runAlertmanager(t, secret, strings.Replace(config, "route:\n", "route:\n"+route, 1))
}

// guideYAML returns YAML block number n of docs/rooms/webhooks.md.
func guideYAML(t *testing.T, n int) string {
	t.Helper()
	block, _, _ := strings.Cut(strings.Split(cluster.ReadRepositoryFile(t, "docs/rooms/webhooks.md"), "```yaml\n")[n], "```")
	return block
}

func (h *hookWorld) runAlertmanager(t *testing.T, secret, config string) (alert func(name string, ends time.Time), log string) {
	t.Helper()
	path := external.Find(t, "alertmanager", "prometheus-alertmanager")
	balancer, _, log := external.HAProxy(t, h.Cluster)
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "hook.token"), []byte(secret+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	found := true
	for from, to := range map[string]string{
		"https://bus.example.org": "https://" + cluster.Loopback(balancer), "/etc/alertmanager/hook.token": filepath.Join(dir, "hook.token"),
		"/etc/alertmanager/client-ca.crt": h.CA(),
	} {
		found = found && strings.Contains(config, from)
		config = strings.ReplaceAll(config, from, to)
	}
	if !found {
		t.Fatalf("docs/rooms/webhooks.md has no such configuration:\n%s", config)
	}
	file := filepath.Join(dir, "alertmanager.yml")
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	port := cluster.FreePort(t)
	external.Start(t, path, "--config.file="+file, "--storage.path="+dir, "--web.listen-address="+cluster.Loopback(port),
		"--cluster.listen-address=")
	return func(name string, ends time.Time) {
		t.Helper()
		body := mustJSON(t, []any{jsonObject{
			"labels":      jsonObject{"alertname": name, "instance": "db1"},
			"annotations": jsonObject{"summary": "/var is full"}, "endsAt": ends.Format(time.RFC3339),
		}})
		cluster.WaitReady(t, 20*time.Second, "alertmanager to take an alert", func() error {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			defer cancel()
			r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+cluster.Loopback(port)+"/api/v2/alerts",
				bytes.NewReader(body))
			if err != nil {
				return err
			}
			r.Header.Set("Content-Type", "application/json")
			resp, err := http.DefaultClient.Do(r)
			if err != nil {
				return err
			}
			if err := resp.Body.Close(); err != nil || resp.StatusCode != http.StatusOK {
				return fmt.Errorf("%d %w", resp.StatusCode, err)
			}
			return nil
		})
	}, log
}

// A real Alertmanager, configured as in docs/rooms/webhooks.md, delivers a firing and a
// resolved alert once each through a load balancer, although the node that it uses is
// killed.
func (h *hookWorld) testAlertmanagerDeliversOnce(t *testing.T) {
	cluster.RequireFull(t)
	made := h.create(t, "alertmanager", 0)
	alert, log := h.startAlertmanager(t, made.Secret, "  group_wait: 1s\n  group_interval: 1s\n")
	room := h.OpenRoom(t, h.Bob, "alerts")
	told := func(what string) (n int) {
		history, err := room.History(t.Context(), sdk.MessageQuery{Newest: true, Limit: 100})
		if err != nil {
			return -1
		}
		for _, m := range history {
			if m.Sender == made.Hook.SignPub && bytes.HasPrefix(m.Data, []byte(what+" DiskFull: /var is full (instance=db1)")) {
				n++
			}
		}
		return n
	}
	arrives := func(what string) {
		t.Helper()
		cluster.WaitFor(t, time.Minute, what, func() error {
			if n := told(what); n != 1 {
				return fmt.Errorf("told %d times", n)
			}
			return nil
		})
	}
	alert("DiskFull", time.Now().Add(time.Hour))
	arrives("FIRING")
	h.Kill(1)
	alert("DiskFull", time.Now())
	arrives("RESOLVED")
	if told("FIRING") != 1 {
		t.Error("an alert was told twice")
	}
	h.StartNode(1)
	h.WaitHealthy(time.Minute)
	if said, err := os.ReadFile(log); err != nil || !bytes.Contains(said, []byte("POST /hooks")) ||
		bytes.Contains(said, []byte(made.Secret)) {
		t.Errorf("the log of the load balancer: %v\n%s", err, said)
	}
	h.revoke(t, "alertmanager")
}
