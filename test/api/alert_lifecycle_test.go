package api

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// TestAlertsOfHooks follows alerts from a webhook's body to the commands that respond to them.
func TestAlertsOfHooks(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := &alertWorld{hookWorld{apiWorld: newAPIWorld(t, cluster.Options{})}}
	w.As(w.Alice).Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "alerts", "durable": true})
	w.AdminClient.MustChange(t, "PUT", "/v1/rooms/alerts/members/bob", jsonObject{"role": "reader"})
	t.Run("lifecycle", w.testLifecycle)
	t.Run("storms", w.testStorms)
	t.Run("watchdog", w.testWatchdog)
	t.Run("silence", w.testSilence) // last, because it kills a node
}

type alertWorld struct{ hookWorld }

type listedAlert struct {
	ID, Status, By, Severity, Name, Description, Where string
	Links                                              []string
}

// run runs a command as alice, and checks its exit code.
func (w *alertWorld) run(t *testing.T, code int, line string) (output string) {
	t.Helper()
	r := w.CLIEnvironment(map[string]string{"UNIBUS_IDENTITY": w.Alice.SeedFile(t)}, nil, strings.Fields(line)...)
	if r.Code != code {
		t.Fatalf("%s: exit %d, want %d: %.500s%s", line, r.Code, code, r.Stdout, r.Stderr)
	}
	if code != 0 {
		return r.Stderr
	}
	return r.Stdout
}

// alerts runs a command with --json, and returns the alerts that it prints.
func (w *alertWorld) alerts(t *testing.T, line string) []listedAlert {
	t.Helper()
	var out struct{ Alerts []listedAlert }
	if err := json.Unmarshal([]byte(w.run(t, 0, "--json alert "+line)), &out); err != nil {
		t.Fatal(err)
	}
	return out.Alerts
}

func summarizeAlerts(all []listedAlert) string {
	var out []string
	for _, a := range all {
		out = append(out, strings.TrimSpace(a.Name+" "+a.Status+" "+a.By))
	}
	return strings.Join(out, ", ")
}

func (w *alertWorld) want(t *testing.T, line, want string) {
	t.Helper()
	if got := summarizeAlerts(w.alerts(t, line)); got != want {
		t.Errorf("alert %s: %q, want %q", line, got, want)
	}
}

func (w *alertWorld) testLifecycle(t *testing.T) {
	secret := w.create(t, "am", 0).Secret
	post := func(start string) {
		w.postUntilStored(t, 1, secret, "", `{"groupKey":"g","truncatedAlerts":"0","alerts":[{"status":"firing","startsAt":"`+start+`",`+
			`"labels":{"alertname":"Crash","severity":"warning","pod":"api-1","namespace":"pay"},"annotations":{"summary":"It crashes",`+
			`"description":"Five restarts","runbook_url":"https://wiki.example.org/crash"}},{"status":"firing","labels":{"alertname":"Disk"}}]}`)
	}
	w.run(t, 1, "alert ack alerts Crash")
	post("2026-01-01T00:00:00+0000")
	all := w.alerts(t, "list")
	if len(all) != 2 || all[1].Where != "pod=api-1 namespace=pay" || all[1].Description != "Five restarts" || len(all[1].Links) != 1 {
		t.Fatalf("%+v", all)
	}
	w.run(t, 1, "alert ack alerts #99")
	w.run(t, 2, "alert ack alerts")
	w.want(t, "ack alerts "+all[1].ID, "Crash acknowledged alice")
	w.want(t, "list alerts", "Disk firing, Crash acknowledged alice")
	asBob := map[string]string{"UNIBUS_IDENTITY": w.Bob.SeedFile(t)}
	if r := w.CLIEnvironment(asBob, nil, "alert", "resolve", "alerts", "--all"); r.Code == 0 {
		t.Error("a reader has resolved alerts")
	}
	w.want(t, "snooze alerts --for 1s", "Disk snoozed alice")
	post("2026-01-02T00:00:00+0000") // the next outage
	w.waitForAlerts(t, "Disk firing, Crash firing")
	w.want(t, "ack alerts --all", "Disk acknowledged alice, Crash acknowledged alice")
	w.want(t, "unack alerts disk", "Disk firing")
	w.want(t, "resolve alerts --all", "Disk resolved alice, Crash resolved alice")

	id := strings.TrimSpace(w.run(t, 0, "alert test alerts --severity info"))
	seq := w.postUntilStored(t, 2, secret, "?topic=alert", "the error rate is up")
	w.postUntilStored(t, 2, secret, "?topic=alert", "TRIGGERED: shop")
	w.want(t, "list", "the error rate is up firing, shop firing, Test alert from alice firing")
	w.postUntilStored(t, 3, secret, "?topic=alert", "RESOLVED: shop")
	w.run(t, 0, fmt.Sprintf("room delete-message alerts %d --yes", seq))
	w.want(t, "resolve alerts "+id, "Test alert from alice resolved alice")
	w.want(t, "list", "")
}

// stormDocument returns a document with n alerts, whose descriptions have this size.
func stormDocument(status string, n, size int) string {
	all := make([]string, n)
	for i := range all {
		all[i] = fmt.Sprintf(`{"status":%q,"labels":{"alertname":"Down","k8s.pod.name":"p%d","pod":"p%[2]d"},"annotations":{"summary":"down",`+
			`"description":%q},"fingerprint":"%[2]x"}`, status, i, strings.Repeat("x", size))
	}
	return fmt.Sprintf(`{"receiver":"unibus","status":%q,"alerts":[%s],"groupKey":"g"}`, status, strings.Join(all, ","))
}

// Each alert of a large document counts. A document beyond the limit is rejected, but raises an alert in its
// place. With max_alerts, the same storm pages for its first alerts too.
func (w *alertWorld) testStorms(t *testing.T) {
	secret := w.create(t, "storm", 0).Secret
	w.postUntilStored(t, 1, secret, "", stormDocument("firing", 3000, 10))
	if acked := w.alerts(t, "ack alerts Down"); len(acked) != 3000 {
		t.Errorf("%d alerts are acknowledged", len(acked))
	}
	w.run(t, 1, "alert ack alerts --all")
	w.postUntilStored(t, 2, secret, "", stormDocument("resolved", 3000, 10))

	for _, n := range []int{1500, 3000} { // beyond the room's limit, and beyond that of a request
		status, answer := w.post(t, 3, secret, "", stormDocument("firing", n, 900))
		if status != http.StatusRequestEntityTooLarge || !strings.Contains(answer, "max_alerts") {
			t.Errorf("%d alerts get %d %s", n, status, answer)
		}
		all := w.alerts(t, "resolve alerts --all")
		if len(all) != 1 || all[0].Name != "AlertsOmitted" {
			t.Errorf("%d rejected alerts page for: %.300s", n, summarizeAlerts(all))
		}
	}
	w.postUntilStored(t, 3, secret, "", strings.Replace(stormDocument("firing", 300, 900), "{", `{"truncatedAlerts":2700,`, 1))
	if all := w.alerts(t, "resolve alerts --all"); len(all) != 301 || all[300].Name != "AlertsOmitted" {
		t.Errorf("%d alerts: %.300s", len(all), summarizeAlerts(all))
	}
}

func (w *alertWorld) waitForAlerts(t *testing.T, want string) {
	t.Helper()
	as := map[string]string{"UNIBUS_IDENTITY": w.Alice.SeedFile(t)}
	cluster.WaitFor(t, time.Minute, "the alerts "+want, func() error {
		var out struct{ Alerts []listedAlert }
		r := w.CLIEnvironment(as, nil, "--json", "alert", "list", "alerts")
		if err := json.Unmarshal([]byte(r.Stdout), &out); r.Code != 0 || err != nil || summarizeAlerts(out.Alerts) != want {
			return fmt.Errorf("%q %s", summarizeAlerts(out.Alerts), r.Stderr)
		}
		return nil
	})
}

func (w *alertWorld) createExpecting(t *testing.T, name string) (made bus.HookCreated) {
	t.Helper()
	if err := json.Unmarshal([]byte(w.run(t, 0, "--json hook create alerts "+name+" --expect 10s")), &made); err != nil {
		t.Fatal(err)
	}
	return made
}

// waitForTexts waits until the nodes' messages after a sequence number are these, up to their colons. Unlike alert list, it does
// not read the storms again.
func (w *alertWorld) waitForTexts(t *testing.T, room *sdk.Room, after uint64, want ...string) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, fmt.Sprint(want), func() error {
		history, err := room.History(t.Context(), sdk.MessageQuery{After: after, Limit: 1000})
		var got []string
		for _, m := range history {
			if text, _, _ := strings.Cut(string(m.Data), ":"); m.Sender == bus.SystemKey() {
				got = append(got, text)
			}
		}
		if err != nil || !slices.Equal(got, want) {
			return fmt.Errorf("%q, %w", got, err)
		}
		return nil
	})
}

// Silence raises one alert, also across the death of the node that has raised it, and the next message resolves it.
func (w *alertWorld) testSilence(t *testing.T) {
	made, room := w.createExpecting(t, "nightly"), w.OpenRoom(t, w.Bob, "alerts")
	if file := w.AdminClient.Want(t, http.StatusOK, "GET", "/v1/hooks", nil); !strings.Contains(string(file.Body), `"expect_seconds":10`) {
		t.Errorf("the hooks are %s", file.Body)
	}
	after := w.postUntilStored(t, 2, made.Secret, "?topic=done.db1", "backup done")
	w.waitForTexts(t, room, after, "FIRING HookSilent")
	w.want(t, "list", "HookSilent firing")
	w.Kill(1)
	cluster.WaitFor(t, time.Minute, "the hook to return", func() error {
		if status, _ := w.post(t, 2, made.Secret, "?topic=done.db2", "backup done"); status != http.StatusOK {
			return fmt.Errorf("status %d", status)
		}
		history, err := room.History(t.Context(), sdk.MessageQuery{After: after, Limit: 1000})
		if !slices.ContainsFunc(history, func(m sdk.Message) bool { return strings.HasPrefix(string(m.Data), "RESOLVED") }) {
			return fmt.Errorf("the alert is not resolved: %w", err)
		}
		return nil
	})
	w.waitForTexts(t, room, after, "FIRING HookSilent", "RESOLVED HookSilent")
}

// A real Alertmanager with the guide's route for Watchdog keeps the hook quiet, until the alert stops.
func (w *alertWorld) testWatchdog(t *testing.T) {
	cluster.RequireFull(t)
	made := w.createExpecting(t, "watchdog")
	config := strings.NewReplacer("watchdog.token", "hook.token", "repeat_interval: 5m", "repeat_interval: 1s",
		"route:\n", "route:\n  receiver: watchdog\n  group_wait: 0s\n  group_interval: 1s\n").Replace(guideYAML(t, 2))
	alert, _ := w.runAlertmanager(t, made.Secret, config)
	alert("Watchdog", time.Now().Add(time.Hour))
	w.waitForAlerts(t, "")
	cluster.Hold(t, 30*time.Second, "heartbeats raise no alert", func() error {
		if got := summarizeAlerts(w.alerts(t, "list")); got != "" {
			return fmt.Errorf("the alerts are %s", got)
		}
		return nil
	})
	alert("Watchdog", time.Now())
	w.waitForAlerts(t, "HookSilent firing")
	w.run(t, 0, "hook revoke alerts watchdog --yes")
	w.waitForAlerts(t, "")
}

// TestAlertsReachThePager runs a pager through a topic below alert and the replacement of a leaked webhook.
func TestAlertsReachThePager(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := &alertWorld{hookWorld{apiWorld: newAPIWorld(t, cluster.Options{})}}
	w.As(w.Alice).Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "alerts", "durable": true})
	w.AdminClient.MustChange(t, "PUT", "/v1/rooms/alerts/members/bob", jsonObject{"role": "writer"})
	t.Run("refused workers", w.testRefusedWorkers)

	pages := filepath.Join(t.TempDir(), "pages")
	pager := w.CLICommand(map[string]string{"UNIBUS_IDENTITY": w.Bob.SeedFile(t)}, "room", "pager", "alerts", "--from", "start",
		"--exec", `echo "$(tr '\n' ' ') rings=$UNIBUS_RINGS open=$UNIBUS_OPEN" >> `+pages)
	if err := pager.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = pager.Process.Kill(), pager.Wait() })
	waitForPage := func(want string) {
		t.Helper()
		cluster.WaitFor(t, time.Minute, want, func() error {
			if got, err := os.ReadFile(pages); !strings.HasSuffix(string(got), want+"\n") {
				return fmt.Errorf("%q: %w", got, err)
			}
			return nil
		})
	}

	leaked := w.create(t, "am", 0).Secret
	w.run(t, 0, "room pub alerts person --topic alert.db1")
	waitForPage("person topic=alert.db1 rings=true open=1")
	w.run(t, 0, "alert resolve alerts --all")
	waitForPage("rings=false open=0")
	w.postUntilStored(t, 1, leaked, "?topic=alert.db2", "script")
	waitForPage("script topic=alert.db2 rings=true open=1")
	w.run(t, 0, "alert resolve alerts --all")
	waitForPage("rings=false open=0")

	document := func(status string) string {
		return `{"groupKey":"g","alerts":[{"status":"` + status + `","labels":{"alertname":"Crash"},` +
			`"annotations":{"summary":"It crashes","description":"Five restarts"}}]}`
	}
	w.postUntilStored(t, 1, leaked, "", document("firing"))
	waitForPage("Five restarts rings=true open=1")
	if found := w.run(t, 0, "room history alerts --grep restarts"); strings.Count(found, "FIRING Crash") != 1 {
		t.Errorf("a search for the description finds %q", found)
	}
	w.run(t, 0, "hook revoke alerts am --yes")
	recreated := w.create(t, "am", 0).Secret
	if status, _ := w.post(t, 2, leaked, "", document("resolved")); status == http.StatusOK {
		t.Error("the leaked secret still works")
	}
	w.postUntilStored(t, 2, w.create(t, "other", 0).Secret, "", document("resolved"))
	w.want(t, "list alerts", "Crash firing")
	w.postUntilStored(t, 3, recreated, "", document("resolved"))
	w.waitForAlerts(t, "")
	waitForPage("Resolved: Crash: It crashes rings=false open=0")
}

// A worker that could never deliver anything ends with the reason.
func (w *alertWorld) testRefusedWorkers(t *testing.T) {
	asAdmin := map[string]string{"UNIBUS_IDENTITY": w.Admin.SeedFile(t)}
	for _, verb := range []string{"forward", "pager"} {
		r := w.CLIEnvironment(asAdmin, nil, "room", verb, "alerts", "--exec", "true")
		if r.Code != 1 || !strings.Contains(r.Stderr, "you are not a member of room alerts") || strings.Contains(r.Stderr, "WARNING") {
			t.Errorf("room %s of an admin who is no member: exit %d: %s", verb, r.Code, r.Stderr)
		}
	}
}
