package monitoring

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/health/condition"
	"unibus.internal/test/cluster"
	"unibus.internal/test/fault"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// Silencing a lasting warning does not hide a disk that fills up later on the same node.
func TestSilencedConditionHidesNoOther(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	m := newMonitored(t, cluster.Options{Accounts: []string{"shop disk=3GB"}, Long: true})
	m.WriteAdminSeed(m.Admin)
	m.Kill(3, cluster.NATS)
	disk := fault.NewDisk(t, m.NodeDir(3)) // far smaller than the account's limit
	m.StartNode(3)
	m.WaitHealthy(2 * time.Minute)
	manager := startRecordingAlertmanager(t)
	m.prometheus(t, shortForDuration, manager.prometheusConfig())
	manager.waitFor(t, "firing", "disk_overcommitted")
	manager.silence(t, "disk_overcommitted")

	// The warning doesn't change a deep check's exit code, but is listed.
	m.waitForOutput(t, 0, "cluster check --deep", "(disk_overcommitted)")
	m.waitForOutput(t, 0, "cluster check --deep --json", `"conditions"`, "conditions.md#disk_overcommitted")

	free := disk.FillTo(0.91)
	got, _ := manager.waitFor(t, "firing", "disk_low")
	t.Logf("notification: %v", got)
	if got.Labels["alertname"] != "UnibusNodeAtRisk" || !strings.HasPrefix(got.Annotations["summary"], "n3 reports disk_low") ||
		got.Annotations["runbook_url"] != "docs/operate/conditions.md#disk_low" {
		t.Errorf("the notification does not name the disk of n3: %v", got)
	}
	m.waitForConditions(t, 3, condition.DiskOvercommitted, condition.DiskLow)
	m.waitForOutput(t, 1, "cluster check", "n3: its disk has", "n3: the accounts may store")
	m.waitForOutput(t, 0, "cluster gate --inventory "+m.Inventory(), "(disk_low)", "(disk_overcommitted)")
	m.waitForOutput(t, 0, "doctor", "(disk_low)", "(disk_overcommitted)")

	free()
	_, all := manager.waitFor(t, "resolved", "disk_low")
	for _, n := range all {
		if code := n.Labels["condition"]; n.Labels["alertname"] == "UnibusNodeAtRisk" && (code == "" || code == "disk_overcommitted") {
			t.Errorf("the silenced warning was sent: %v", n)
		}
	}
}

// A room that has lost its stream is an outage. It pages once, stays visible beside a second problem, and clears after the repair.
func TestLostRoomIsCritical(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	m := newMonitored(t, cluster.Options{Long: true})
	m.WriteAdminSeed(m.Admin)
	p := m.prometheus(t, shortForDuration)
	m.waitForOutput(t, 0, "cluster check", "OK")
	m.loseRoom(t, "orders")
	m.waitForOutput(t, 3, "status", lostRoomText)
	m.waitForOutput(t, 2, "cluster check --json", `"streams_fail"`, `"room_lost"`)
	m.waitForOutput(t, 2, "cluster check --deep", "ROOM_orders")
	pagesOnce := func() error {
		firing, err := p.firing()
		want := map[string][]string{"UnibusNodeAtRisk": {"unibus reports room_lost: run unibusctl status for details"}}
		if err == nil && !maps.EqualFunc(firing, want, slices.Equal) {
			err = fmt.Errorf("firing: %v", firing)
		}
		return err
	}
	cluster.WaitFor(t, 2*time.Minute, "exactly one alert for the room", pagesOnce)
	for _, i := range m.Nodes() {
		m.waitForConditions(t, i, condition.RoomLost)
	}
	cluster.WaitFor(t, time.Minute, "the room to reject more messages than it has stored", func() error {
		r := m.CLI("pub", "orders", "rejected")
		if r.Code == 0 {
			t.Fatal("the lost room has accepted a message")
		}
		if n := m.Metric(cluster.Membership, `unibus_recorder_refused_total{why="lost"}`); n < 6 {
			return fmt.Errorf("it has rejected %v: %s", n, r.Stderr)
		}
		return nil
	})
	cluster.Hold(t, 8*time.Second, "exactly one alert for a room with a publisher", pagesOnce)

	m.Term(2, cluster.Authcallout)
	m.waitForConditions(t, 2, condition.RoomLost, condition.AuthServiceDown)
	m.waitForOutput(t, 3, "status", lostRoomText, "its auth service holds no lease")
	for _, i := range m.Nodes() {
		m.waitForOutput(t, 2, "cluster check --api-url "+m.APIURL(i), "n2: "+lostRoomText, "n2: its auth service holds no lease")
	}

	m.StartNode(2, cluster.Authcallout)
	m.waitForOutput(t, 0, "--direct cluster repair ROOM_orders --empty --yes")
	m.waitForOutput(t, 0, "pub orders again")
	m.waitForOutput(t, 0, "cluster check", "OK")
	cluster.WaitFor(t, 2*time.Minute, "the alert to clear", func() error { return p.checkResolved("UnibusNodeAtRisk") })
}

// Failures of the audit log and of enforcement appear in status, from both services, without changing its exit code.
func TestAdvisoryConditionsAreListed(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	m := newMonitored(t, cluster.Options{Long: true})
	m.WriteAdminSeed(m.Admin)
	auditRefused(t, m, nil)()
	brokenRecord(t, m, nil)
	repair := eventsLost(t, m, nil)
	m.waitForOutput(t, 0, "status", "(audit_incomplete)", "(records_unreadable)", "(disconnect_late)")
	repair()
	m.waitForOutput(t, 0, "cluster check --json", `"healthy"`, `"audit_incomplete"`)
}

// A brief outage of the audit log delays its entries, and raises no condition. A crash during the outage does.
func TestBriefAuditOutageLosesNoEntry(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	m := newMonitored(t, cluster.Options{})
	m.suspendWithoutAudit(t, "delayed")()

	cluster.WaitFor(t, time.Minute, "the delayed entries", func() error {
		var page struct{ Records []bus.AuditRecord }
		m.API(2, m.Admin).Want(t, http.StatusOK, "GET", "/v1/audit?user=delayed", nil).Decode(t, &page)
		var got []string
		for _, e := range page.Records {
			got = append(got, strings.TrimSpace(fmt.Sprint(e.Action, " ", e.Kind, " ", e.Result)))
		}

		for _, want := range []string{
			"user.suspend attempt", "user.suspend outcome ok", "user.resume attempt", "user.resume outcome refused",
		} {
			if !slices.Contains(got, want) {
				return fmt.Errorf("%q is missing from %q", want, got)
			}
		}
		return nil
	})

	wantNoFailure := func() {
		t.Helper()
		if h, err := m.Healthz(t.Context(), 1); err != nil || condition.Has(h.Conditions, condition.AuditIncomplete) {
			t.Fatalf("n1 reports %+v, %v", h, err)
		}
		if n := m.Metric(cluster.Membership, "unibus_audit_failed_total"); n != 0 {
			t.Fatalf("%v entries count as failed", n)
		}
	}
	crash := func() {
		m.Kill(1, cluster.Membership)
		m.StartNode(1)
		m.WaitHealthy(time.Minute)
	}
	wantNoFailure()
	crash() // no entry is waiting
	wantNoFailure()

	m.suspendWithoutAudit(t, "lost")
	crash()
	m.waitForConditions(t, 1, condition.AuditIncomplete)
}

const lostRoomText = "1 durable rooms have lost their stored messages"

// loseRoom creates a durable room with one message, and deletes its stream.
func (m *monitored) loseRoom(t *testing.T, room bus.RoomID) {
	t.Helper()
	m.API(1, m.Admin).Want(t, http.StatusCreated, "POST", "/v1/rooms", dict{"room": room, "durable": true})
	m.waitForOutput(t, 0, "pub "+string(room)+" first")
	cluster.WaitReady(t, time.Minute, "all nodes to record the room", func() error {
		recorded := m.Metric(cluster.Membership, "unibus_recorder_rooms") - m.Metric(cluster.Membership, "unibus_recorder_unrecorded_rooms")
		if recorded != 3 {
			return fmt.Errorf("%v do", recorded)
		}
		return nil
	})
	if _, err := team.ConnectRoomsAccount(t, m.Cluster).Request("$JS.API.STREAM.DELETE."+protocol.RoomStream(room), nil, time.Minute); err != nil {
		t.Fatal(err)
	}
}

// waitForOutput repeats a unibusctl command until it exits with code and prints all the texts.
func (m *monitored) waitForOutput(t *testing.T, code int, line string, texts ...string) {
	t.Helper()
	cluster.WaitFor(t, 2*time.Minute, fmt.Sprintf("%s to exit with %d and print %q", line, code, texts), func() error {
		r := m.CLI(strings.Fields(line)...)
		output := r.Stdout + r.Stderr
		if r.Code != code || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(output, text) }) {
			return fmt.Errorf("exit code %d: %s", r.Code, output)
		}
		t.Logf("%s: exit code %d: %.1500s", line, code, output)
		return nil
	})
}

// waitForConditions waits until a node is ready and lists all the conditions in its /healthz.
func (m *monitored) waitForConditions(t *testing.T, node int, codes ...bus.FaultCode) {
	t.Helper()
	cluster.WaitFor(t, 2*time.Minute, fmt.Sprintf("n%d to list %s", node, codes), func() error {
		h, err := m.Healthz(t.Context(), node)
		isMissing := func(code bus.FaultCode) bool { return !condition.Has(h.Conditions, code) }
		if err == nil && (h.Code != http.StatusOK || slices.ContainsFunc(codes, isMissing)) {
			err = fmt.Errorf("%+v", h)
		}
		return err
	})
}
