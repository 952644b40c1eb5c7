package api

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// An auditor without rooms tries every route and command on a cluster that has one of everything. Nothing changes, and they
// see no message, file or secret.
func TestAuditor(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newAuditedWorld(t)
	before := w.snapshot(t)
	t.Run("routes", w.testRoutes)
	t.Run("commands", w.testCommands)
	for what, after := range w.snapshot(t) {
		if after != before[what] {
			t.Errorf("the auditor has changed %s:\nbefore %s\nafter  %s", what, before[what], after)
		}
	}
	t.Run("without the feature", w.testClientWithoutFeature)
	t.Run("many rooms", w.testManyRooms)
	t.Run("the role ends", w.testRoleEnds)
}

// confidential is in every message and file of an auditedWorld.
const confidential = "confidential-content"

type auditedWorld struct {
	*apiWorld
	auditor           *team.Person
	seed, dir         string
	inviteID, tokenID string
	secrets           []string
}

func newAuditedWorld(t *testing.T) *auditedWorld {
	t.Helper()
	w := &auditedWorld{apiWorld: newAPIWorld(t, cluster.Options{Long: true, Accounts: []string{"shop"}}), dir: t.TempDir()}
	w.WriteAdminSeed(w.Admin)
	w.auditor = w.RegisterViaAPI(t, "audrey", bus.Auditor)
	w.seed = w.auditor.SeedFile(t)
	_, encryptionKey := w.auditor.SealKey(t, 1) // unibusctl would publish it at its first use
	w.As(w.auditor).Want(t, http.StatusOK, "PUT", "/v1/me/encryption-key", encryptionKey)
	w.RegisterViaAPI(t, "ann", bus.Member)
	w.RegisterViaAPI(t, "sue", bus.Member)
	cat := w.RegisterViaAPI(t, "cat", bus.Member)
	w.writeFile(t, "report", confidential)
	for _, line := range []string{
		"user suspend sue", "user set ann --machine", "account grant shop ann",
		"room create vault --jobs", "room create spare --durable", "room create sealed --durable --encrypted",
		"room add vault ann --role writer", "room add vault bob --role reader", "room put vault report", "room pub sealed " + confidential,
	} {
		w.mustAdmin(t, line)
	}
	w.API(1, cat).Want(t, http.StatusOK, "POST", "/v1/requests", jsonObject{"room": "vault", "role": "reader", "seconds": 3600, "why": "outage"})

	created := w.mustAdmin(t, "token create --account shop --user ann --json") + w.mustAdmin(t, "hook create vault --name ci --json") +
		w.mustAdmin(t, "invite create --uses 5 --handles web-* --room vault:reader --json")
	w.secrets = regexp.MustCompile(`ub[a-z]_[\w-]{20,}`).FindAllString(created, -1)
	if len(w.secrets) < 3 {
		t.Fatalf("%d secrets in %s", len(w.secrets), created)
	}
	w.secrets = append(w.secrets, confidential, base64.StdEncoding.EncodeToString([]byte(confidential))[:24])
	var ids struct{ Invites, Tokens []struct{ ID string } }
	w.AdminClient.Want(t, http.StatusOK, "GET", "/v1/invites", nil).Decode(t, &ids)
	w.AdminClient.Want(t, http.StatusOK, "GET", "/v1/tokens", nil).Decode(t, &ids)
	w.inviteID, w.tokenID = ids.Invites[0].ID, ids.Tokens[0].ID

	w.AdminClient.Want(t, http.StatusOK, "PUT", "/v1/rooms/vault/forwards/copy", jsonObject{
		"next": 1, "holder": "web/1", "since": time.Now(), "stuck": time.Now(), "why": "refused: " + confidential,
	})
	w.addJobs(t)
	return w
}

// addJobs gives the queue resize a dead letter and a waiting job.
func (w *auditedWorld) addJobs(t *testing.T) {
	check := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	room := w.OpenRoom(t, w.Admin, "vault")
	queue, err := room.CreateQueue(t.Context(), sdk.QueueConfig{Name: "resize"})
	check(queue, err)
	check(room.Publish(t.Context(), "resize", []byte(confidential)))
	check(room.Publish(t.Context(), "resize", []byte(confidential)))
	job, err := queue.Next(t.Context())
	check(job, err)
	check(job, job.Term(t.Context(), confidential))
}

func (w *auditedWorld) writeFile(t *testing.T, name, text string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(w.dir, name), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// run runs a line of the unibusctl in bin. An empty seed is the admin's.
func (w *auditedWorld) run(bin, seed, line string) cluster.Result {
	env := map[string]string{"UNIBUS_OPS_SEED": "", "UNIBUS_INVENTORY": "", "UNIBUS_LOCAL": ""}
	if seed != "" {
		env["UNIBUS_IDENTITY"] = seed
	}
	return team.RetryCommand(func() cluster.Result {
		cmd := w.CLICommand(env, append(strings.Fields(line), "--yes")...)
		var stdout strings.Builder
		stderr := stopAtWarning{cmd: cmd}
		cmd.Path, cmd.Dir = filepath.Join(bin, "unibusctl"), w.dir
		cmd.Stdout, cmd.Stderr = &stdout, &stderr
		_ = cmd.Run() // the exit code tells
		return cluster.Result{Stdout: stdout.String(), Stderr: stderr.text.String(), Code: cmd.ProcessState.ExitCode()}
	})
}

// stopAtWarning collects stderr, and ends a worker that has begun to wait until it is added to its room.
type stopAtWarning struct {
	cmd  *exec.Cmd
	text strings.Builder
}

var waitsForRoom = regexp.MustCompile(`(?s)WARNING: .*not\s+a\s+member`)

func (s *stopAtWarning) Write(b []byte) (int, error) {
	s.text.Write(b)
	if waitsForRoom.MatchString(s.text.String()) {
		_ = s.cmd.Process.Kill()
	}
	return len(b), nil
}

func (w *auditedWorld) mustAdmin(t *testing.T, line string) string {
	t.Helper()
	r := w.run(w.Bin, "", line)
	if r.Code != 0 {
		t.Fatalf("unibusctl %s: %+v", line, r)
	}
	return r.Stdout
}

// snapshot returns what an auditor must not change.
func (w *auditedWorld) snapshot(t *testing.T) map[string]string {
	t.Helper()
	state := map[string]string{}
	for _, line := range []string{ // records are listed with their revisions
		"user list", "room list", "room members vault --all", "room members sealed --all", "hook list", "invite list",
		"token list", "access export", "room history vault", "room files vault", "queue jobs vault resize", "queue dead vault resize",
	} {
		state[line] = w.mustAdmin(t, line+" --json")
	}
	state["room requests"] = w.mustAdmin(t, "room requests") // its JSON depends on the time
	var info struct{ Queue struct{ Paused bool } }
	w.AdminClient.Want(t, http.StatusOK, "GET", "/v1/rooms/vault/queues/resize", nil).Decode(t, &info)
	state["paused"] = fmt.Sprint(info.Queue.Paused)
	return state
}

func (w *auditedWorld) wantNoSecret(t *testing.T, what, text string) {
	t.Helper()
	for _, secret := range w.secrets {
		if strings.Contains(text, secret) {
			t.Errorf("%s reveals %q", what, secret)
		}
	}
}

var (
	// auditorRoutes are the routes that answer an auditor without rooms.
	auditorRoutes = strings.Fields(`listIssuers listWorkloadLogins
		showMe showBudget listUsers showUser listFormerNames explainAccess listGrants listLoginTokens
		listInvites showSSO listRooms showRoom listMembers listResponders listRequests listHooks listForwards listConnections
		listUserConnections getCluster listAudit listRoomAudit exportAudit verifyAudit listAppAccounts listAppStreams listAppConsumers listAttention
		listQueueSettings getConsumerUsage listCredentials listDepartedUsers diagnoseUser listConnectionEvents previewPlan`)
	// ownRoutes change only the caller's own settings, rooms and requests, and are open to every user. enroll is for new keys.
	ownRoutes = strings.Fields("setConsent setEncryptionKey createRoom askForAccess enroll")
)

func (w *auditedWorld) testRoutes(t *testing.T) {
	for template, item := range w.Doc.Raw["paths"].(map[string]any) {
		id := w.inviteID
		if strings.HasPrefix(template, "/v1/tokens/") {
			id = w.tokenID
		}
		path := strings.NewReplacer("{user}", "ann", "{room}", "vault", "{id}", id, "{account}", "shop", "{name}", "report", "{seq}", "1",
			"{issuer}", "prod", "{hook}", "ci", "{forward}", "copy", "{queue}", "resize", "{consumer}", "shared-resize").Replace(template)
		if strings.HasSuffix(path, "/last") || strings.HasSuffix(path, "/responders") {
			path += "?topic=resize"
		}
		for method, op := range item.(map[string]any) {
			name := op.(map[string]any)["operationId"].(string)
			if !strings.HasPrefix(path, "/v1/") || slices.Contains(ownRoutes, name) {
				continue
			}
			q := team.Request{Method: strings.ToUpper(method), Path: path, Body: exampleBody(t, op, w.auditor)}
			r, err := w.API(1, w.auditor).Send(t.Context(), q)
			if err == nil {
				err = w.Doc.Check(q.Method, q.Path, r)
			}
			if err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			w.wantNoSecret(t, name, string(r.Body))
			isRefused := r.Status == http.StatusForbidden || r.Status == http.StatusNotFound
			switch isAllowed := slices.Contains(auditorRoutes, name); {
			case isAllowed && r.Status != http.StatusOK, !isAllowed && !isRefused:
				t.Errorf("%s: %.300s", name, r)
			}
		}
	}
}

// exitUsage is the exit code of a wrong command line, which proves nothing.
const exitUsage = 2

func (w *auditedWorld) testCommands(t *testing.T) {
	newKey := team.NewPerson(t, "new").Key()
	w.writeFile(t, "access.yaml", w.mustAdmin(t, "access export"))
	w.writeFile(t, "platform.token", "eyJhbGciOiJub25lIn0.e30.")
	w.writeFile(t, "wider.yaml", "rooms: {vault: {durable: true, members: {audrey: reader}}}\n")
	script, err := os.ReadFile("testdata/auditor.txt")
	if err != nil {
		t.Fatal(err)
	}
	fill := strings.NewReplacer("{invite}", w.inviteID, "{token}", w.tokenID, "{key}", newKey.NKey())
	var listed []string
	for row := range strings.Lines(string(script)) {
		want, line, _ := strings.Cut(strings.TrimSpace(row), " ")
		if want == "" || want == "#" {
			continue
		}
		listed = append(listed, line+" ")
		if want == "own" || want == "offline" {
			continue
		}
		r := w.run(w.Bin, w.seed, fill.Replace(line))
		w.wantNoSecret(t, line, r.Stdout+r.Stderr)
		isAnswered := r.Code == 0 || (r.Stdout != "" && r.Stderr == "") // room forwarders exits like a check
		if isAnswered != (want == "ok") || r.Code == exitUsage {
			t.Errorf("unibusctl %s is not %s: %+v", line, want, r)
		}
	}
	manual := strings.ReplaceAll(w.CLI("manual").Stdout, `\-`, "-")
	for _, m := range regexp.MustCompile(`(?m)^\.SS "unibusctl (.*) \[flags\]`).FindAllStringSubmatch(manual, -1) {
		command := m[1] + " "
		covers := func(line string) bool { return strings.HasPrefix(line, command) || strings.HasPrefix(command, line) }
		if !slices.ContainsFunc(listed, covers) {
			t.Errorf("testdata/auditor.txt lacks %q", m[1])
		}
	}
}

// An auditor cannot send batches, and must still get through a large file.
func (w *auditedWorld) testManyRooms(t *testing.T) {
	w.AddRooms(450, "team", w.Admin)
	w.writeFile(t, "access.yaml", w.mustAdmin(t, "access export"))
	if r := w.run(w.Bin, w.seed, "apply access.yaml --check"); r.Code != 0 {
		t.Errorf("%+v", r)
	}
}

func (w *auditedWorld) testRoleEnds(t *testing.T) {
	w.mustAdmin(t, "user set audrey --role member")
	for _, i := range w.Nodes() {
		if r := w.API(i, w.auditor).DoWithRetry(t, "GET", "/v1/users", nil); r.Status != http.StatusForbidden {
			t.Errorf("n%d: %.200s", i, r)
		}
	}
}

// A client that doesn't send protocol.AuditorFeature sees an auditor as a member, so that it meets no role that it doesn't know.
func (w *auditedWorld) testClientWithoutFeature(t *testing.T) {
	var shown struct{ User bus.UserInfo }
	w.AdminClient.Want(t, http.StatusOK, "GET", "/v1/users/audrey", nil).Decode(t, &shown)
	if shown.User.Role != bus.Member || !shown.User.IsAuditor {
		t.Errorf("a client without the feature sees %+v", shown.User)
	}
}
