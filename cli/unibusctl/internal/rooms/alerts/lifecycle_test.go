package alerts

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/internal/hook"
)

var (
	pagerKey, bob, alertmanagerKey, otherHookKey, unknownKey = bus.UserKey{1}, bus.UserKey{2}, bus.UserKey{3}, bus.UserKey{4}, bus.UserKey{5}

	recreatedKey = bus.UserKey{6} // the hook that has replaced the hook of alertmanagerKey
	namesakeKey  = bus.UserKey{7} // a writer whose handle is that hook's name

	testMembers = map[bus.UserKey]bus.MemberInfo{
		pagerKey: {Handle: "caller"}, bob: {Handle: "bob"},
		alertmanagerKey: {Handle: "h1", Hook: "am"}, otherHookKey: {Handle: "h2", Hook: "other", AddedAt: testStart},
		recreatedKey: {Handle: "h3", Hook: "am", AddedAt: testStart}, namesakeKey: {Handle: "am", AddedAt: testStart},
	}
	testStart = time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
)

func newMessage(seq int, who bus.UserKey, topic, text string) client.Message {
	return client.Message{
		Room: "alerts", Sender: who, Topic: topic, Data: []byte(text), Seq: uint64(seq),
		Time: testStart.Add(time.Duration(seq) * time.Second),
	}
}

// testRoom stores messages as a cluster does, and applies them to a state.
type testRoom struct {
	State
	t        *testing.T
	clock    time.Time
	isLevel7 bool
	stored   []client.Message
}

func newTestRoom(t *testing.T) *testRoom {
	return &testRoom{Pager: pagerKey, t: t, clock: testStart}
}

func (r *testRoom) publish(who bus.UserKey, all ...client.OutgoingMessage) (events []Event) {
	r.t.Helper()
	for _, out := range all {
		_, err := bus.ParseTopic(out.Topic)
		if err = cmp.Or(err, bus.CheckHeaders(out.Header)); err != nil {
			r.t.Fatal(err)
		}
		m := client.Message{
			Room: "alerts", Sender: who, Topic: out.Topic, Header: out.Header, Data: out.Data, Seq: uint64(len(r.stored) + 1), Time: r.clock,
		}
		r.stored = append(r.stored, m)
		events = append(events, r.Apply(m, testMembers[who])...)
	}
	return events
}

func (r *testRoom) say(who bus.UserKey, topic, text string) []Event {
	return r.publish(who, client.OutgoingMessage{Topic: topic, Data: []byte(text)})
}

// post stores the body of a webhook.
func (r *testRoom) post(who bus.UserKey, topic, body string) []Event {
	data, original, report := hook.Read(topic, []byte(body), nil).Encode()
	header := nats.Header{}
	if original > 0 {
		header.Set(bus.OriginalHeader, strconv.Itoa(original))
	}
	if report != "" && !r.isLevel7 {
		header.Set(hook.AlertsHeader, report)
	}
	return r.publish(who, client.OutgoingMessage{Topic: topic, Data: data, Header: header})
}

// report posts a document of Alertmanager. Each alert is NAME, or NAME! if it is resolved; all began at that minute.
func (r *testRoom) report(minute int, names ...string) []Event {
	return r.post(alertmanagerKey, "am", alertmanagerJSON(minute, "", names...))
}

func alertmanagerJSON(minute int, fields string, names ...string) string {
	var all []string
	start := testStart.Add(time.Duration(minute) * time.Minute)
	for _, name := range names {
		name, isOver := strings.CutSuffix(name, "!")
		name, pod, _ := strings.Cut(name, "/")
		status := `"firing"`
		if isOver {
			status = fmt.Sprintf(`"resolved","endsAt":%q`, start.Add(30*time.Second).Format(time.RFC3339))
		}
		all = append(all, fmt.Sprintf(`{"status":%s,"labels":{"alertname":%q,"pod":%q},"startsAt":%q}`,
			status, name, pod, start.Format(time.RFC3339)))
	}
	return `{"alerts":[` + strings.Join(all, ",") + `],` + fields + `"groupKey":"x"}`
}

// act applies an action of bob to the alerts with these names, or to all.
func (r *testRoom) act(verb Verb, d time.Duration, names ...string) []Event {
	chosen := slices.DeleteFunc(r.Open(), func(a Alert) bool { return names != nil && !slices.Contains(names, a.Name) })
	return r.publish(bob, r.Messages(Action{Verb: verb, For: d}, chosen)...)
}

func (r *testRoom) wait(d time.Duration) []Event {
	r.clock = r.clock.Add(d)
	return r.Expire(r.clock)
}

// want checks the events of a step, and the open alerts after it.
func (r *testRoom) want(events []Event, wantEvents, wantOpen string) {
	r.t.Helper()
	var got, open []string
	for _, e := range events {
		got = append(got, strings.TrimSpace(fmt.Sprintf("%s %s %s", e.Alert.Name, e.Kind, e.By)))
	}
	for _, a := range r.Open() {
		open = append(open, a.Name+" "+string(a.Status(r.clock)))
	}
	if got, open := strings.Join(got, ", "), strings.Join(open, ", "); got != wantEvents || open != wantOpen {
		r.t.Errorf("events %q and alerts %q, want %q and %q", got, open, wantEvents, wantOpen)
	}
}

func (r *testRoom) replay(from uint64) *State {
	s := &State{Pager: r.Pager}
	for _, m := range r.stored[from-1:] {
		s.Apply(m, testMembers[m.Sender])
	}
	s.Expire(r.clock)
	return s
}

func TestLifecycle(t *testing.T) {
	r := newTestRoom(t)
	r.want(r.say(bob, "text", "FIRING is a word"), "", "")
	r.want(r.report(0, "Disk", "CPU"), "Disk fired, CPU fired", "Disk firing, CPU firing")
	r.want(r.report(0, "Disk", "CPU"), "", "Disk firing, CPU firing")
	r.want(r.act(Ack, 0, "Disk"), "Disk acknowledged bob", "Disk acknowledged, CPU firing")
	r.want(r.act(Snooze, time.Minute, "CPU"), "CPU snoozed bob", "Disk acknowledged, CPU snoozed")
	r.want(r.act(Unack, 0, "Disk"), "Disk unacknowledged bob", "Disk firing, CPU snoozed")
	r.want(r.wait(time.Minute), "CPU snooze ended", "Disk firing, CPU firing")
	r.want(r.act(Resolve, 0, "Disk"), "Disk resolved bob", "CPU firing")
	r.want(r.report(0, "Disk", "CPU!"), "CPU resolved, Disk fired", "Disk firing") // its source disagrees
	r.want(r.post(unknownKey, "x", alertmanagerJSON(0, "", "RAM")), "RAM fired", "Disk firing, RAM firing")
}

// Hooks neither act nor resolve the alerts of others, and only the pager acts for somebody else.
func TestOnlyMembersAct(t *testing.T) {
	r := newTestRoom(t)
	r.report(0, "Disk")
	r.want(r.post(otherHookKey, "am", alertmanagerJSON(0, "", "Disk!")), "", "Disk firing")
	for _, who := range []bus.UserKey{alertmanagerKey, unknownKey} {
		r.want(r.say(who, "ack.1", ""), "", "Disk firing")
		r.want(r.publish(who, r.Messages(Action{Verb: Resolve}, r.Open())...), "", "Disk firing")
	}
	r.want(r.say(bob, "ack.1-9.carol", ""), "", "Disk firing")
	r.want(r.publish(bob, r.Messages(Action{Verb: Snooze, By: "carol"}, r.Open())...), "", "Disk firing")
	r.want(r.publish(pagerKey, r.Messages(Action{Verb: Ack, By: "ann.lee"}, r.Open())...), "Disk acknowledged ann.lee", "Disk acknowledged")
	r.Pager = bus.UserKey{}
	if got := r.replay(1).Open()[0].AckedBy; got != "ann.lee (via caller)" {
		t.Errorf("a reader who does not know the pager shows %q", got)
	}
}

// Every topic below alert raises an alert, also one that is spelled like an action. An action raises none.
func TestTopicsBelowAlert(t *testing.T) {
	for _, topic := range []string{"alert.db1", "alert.web-1.disk", "alert.resolve"} {
		for _, who := range []bus.UserKey{bob, otherHookKey, unknownKey} {
			r := newTestRoom(t)
			send := r.post
			if who == bob {
				send = r.say
			}
			r.want(send(who, topic, "disk full"), "disk full fired", "disk full firing")
			if all := r.Open(); len(all) != 1 || all[0].Where() != "topic="+topic || !all[0].ShouldPage(DefaultThreshold) {
				t.Errorf("%s: %+v", topic, all)
			}
			r.want(send(who, "alerts.db1", "no alert"), "", "disk full firing")
			r.want(r.publish(unknownKey, r.Messages(Action{Verb: Snooze}, r.Open())...), "", "disk full firing")
			r.want(r.act(Snooze, 0), "disk full snoozed bob", "disk full snoozed")
		}
	}
	r := newTestRoom(t)
	r.want(r.post(otherHookKey, "alert.db1", "backup is down"), "backup is down fired", "backup is down firing")
	r.want(r.post(otherHookKey, "alert.db1", "backup is up"), "backup is down resolved", "")
	r.want(r.post(otherHookKey, "alert.db1", "the load is up"), "the load is up fired", "the load is up firing")
}

// A hook that was created again resolves the alerts of the revoked one. Nobody else can resolve them, and the revoked hook
// cannot resolve the alerts of the new hook.
func TestRecreatedHookResolvesEarlierAlerts(t *testing.T) {
	r := newTestRoom(t)
	post := func(who bus.UserKey, names ...string) []Event {
		return r.post(who, "am", alertmanagerJSON(0, "", names...))
	}
	post(alertmanagerKey, "Disk", "CPU")
	for _, who := range []bus.UserKey{otherHookKey, namesakeKey, unknownKey} {
		r.want(post(who, "Disk!"), "", "Disk firing, CPU firing")
	}
	r.want(post(recreatedKey, "Disk!"), "Disk resolved", "CPU firing")
	r.want(post(recreatedKey, "CPU"), "CPU fired", "CPU firing")
	r.want(post(alertmanagerKey, "CPU!"), "", "CPU firing") // stored while the revoke was on its way
	r.want(post(recreatedKey, "CPU!"), "CPU resolved", "")

	r.post(alertmanagerKey, "am", alertmanagerJSON(0, `"truncatedAlerts":1,`, "RAM"))
	r.want(post(recreatedKey, "RAM!"), "RAM resolved, AlertsOmitted resolved", "")

	r.post(alertmanagerKey, "alert", "backup is down")
	r.post(otherHookKey, "x", "FIRING Job")
	r.want(r.post(recreatedKey, "alert", "backup is up"), "backup is down resolved", "Job firing")
	if next, _ := r.Cursor(99, r.clock); len(r.replay(next).Open()) != 1 {
		t.Errorf("a replay from %d takes the end of an alert for a new one", next)
	}
}

// An alert that was planted with a leaked secret does not keep the real alert from paging.
func TestLeakedHookCannotMuteItsSuccessor(t *testing.T) {
	r := newTestRoom(t)
	r.report(1000, "Disk")
	r.act(Ack, 0)
	r.want(r.post(recreatedKey, "am", alertmanagerJSON(0, "", "Disk")), "Disk fired", "Disk firing")
	r.want(r.post(recreatedKey, "am", alertmanagerJSON(0, "", "Disk!")), "Disk resolved", "")
}

// Alertmanager never reports the end of a silenced alert, so a later start is the only sign of the next outage.
func TestSecondOutageIsANewAlert(t *testing.T) {
	for _, isLevel7 := range []bool{false, true} {
		r := newTestRoom(t)
		r.isLevel7 = isLevel7
		r.report(10, "Disk")
		late := r.Messages(Action{Verb: Ack}, r.Open())
		r.act(Ack, 0)
		r.want(r.report(9, "Disk"), "", "Disk acknowledged") // the other member of a pair
		r.want(r.report(20, "Disk"), "Disk fired", "Disk firing")
		r.want(r.publish(bob, late...), "", "Disk firing")
		r.want(r.report(10, "Disk!"), "", "Disk firing") // the end of the first outage
		r.want(r.report(20, "Disk!"), "Disk resolved", "")
	}
}

// An alert that a script gives to Alertmanager with only an end seems to start in the future. Its end must still count.
func TestAlertWithoutAStartResolves(t *testing.T) {
	r := newTestRoom(t)
	r.want(r.report(60, "Disk"), "Disk fired", "Disk firing")
	r.wait(time.Minute)
	now := r.clock.Format(time.RFC3339)
	resolved := fmt.Sprintf(`{"groupKey":"x","alerts":[{"status":"resolved","labels":{"alertname":"Disk","pod":""},"startsAt":%q,"endsAt":%q}]}`,
		now, now)
	r.want(r.post(alertmanagerKey, "am", resolved), "Disk resolved", "")
}

func TestAcknowledgementExpiresWhileTheAlertFires(t *testing.T) {
	r := newTestRoom(t)
	r.report(0, "Repeated", "Late", "Silenced")
	r.post(otherHookKey, "x", "FIRING Once")
	r.act(Ack, 0)
	r.wait(time.Hour)
	r.report(0, "Repeated")
	r.want(r.wait(3*time.Hour-1), "", "Repeated acknowledged, Late acknowledged, Silenced acknowledged, Once acknowledged")
	if next := r.NextChange(); !next.Equal(testStart.Add(4 * time.Hour)) {
		t.Errorf("the next change is at %s", next)
	}
	r.want(r.wait(1), "Repeated acknowledgement expired, Once acknowledgement expired",
		"Repeated firing, Late acknowledged, Silenced acknowledged, Once firing")
	r.act(Resolve, 0, "Repeated", "Once")
	r.wait(time.Hour)
	r.want(r.report(0, "Late"), "Late acknowledgement expired", "Late firing, Silenced acknowledged")
	r.want(r.wait(19*time.Hour), "Silenced acknowledgement expired", "Late firing, Silenced firing")
}

// Friday's failed backup is still there on Monday.
func TestNothingEndsWithoutAWord(t *testing.T) {
	r := newTestRoom(t)
	r.say(bob, "alert", "backup failed\nall of it")
	r.post(otherHookKey, "alert", "dump failed")
	r.report(0, "Disk")
	r.want(r.wait(72*time.Hour), "", "backup failed firing, dump failed firing, Disk firing")
	r.act(Resolve, 0, "dump failed", "Disk")
	r.want(r.act(Ack, 0), "backup failed acknowledged bob", "backup failed acknowledged")
	r.want(r.act(Unack, 0), "backup failed unacknowledged bob", "backup failed firing")
	r.act(Ack, 0)
	r.want(r.wait(DefaultAckTimeout), "backup failed closed", "")
}

// In a room of level 7, acknowledgements by sequence number count, and what its readers had dropped stays away.
func TestRoomOfLevel7(t *testing.T) {
	r := newTestRoom(t)
	r.isLevel7 = true
	r.report(0, "Forgotten")
	r.report(0, "Repeated")
	r.want(r.say(pagerKey, "ack.1-2.ann", "ann has it"), "Forgotten acknowledged ann, Repeated acknowledged ann",
		"Forgotten acknowledged, Repeated acknowledged")
	r.want(r.say(bob, "ack.1-2", "I have it"), "", "Forgotten acknowledged, Repeated acknowledged")
	r.want(r.say(bob, "ack.1", "I have it"), "Forgotten acknowledged bob", "Forgotten acknowledged, Repeated acknowledged")
	r.isLevel7 = false
	r.report(0, "Repeated")
	r.want(r.wait(MaxAge), "Forgotten closed, Repeated acknowledgement expired", "Repeated firing")

	r = newTestRoom(t)
	r.say(alertmanagerKey, "am", "FIRING CPU: busy (k8s.pod.name=a, pod=), since 2027-01-01 00:00:00 UTC\n"+
		"FIRING CPU: busy (k8s.pod.name=b, pod=), since 2027-01-01 00:00:00 UTC\n"+
		"[cut: the document of 2000000 bytes does not fit into a message]")
	resolved := strings.Replace(alertmanagerJSON(0, "", "CPU!"), `"pod"`, `"k8s.pod.name":"b","pod"`, 1)
	r.want(r.post(alertmanagerKey, "am", resolved), "CPU resolved", "CPU firing")
	cut := `[cut: this is the beginning of a larger document]` + "\n" +
		`{"receiver":"x","alerts":[{"status":"firing","labels":{"alertname":"RAM"}},{"sta`
	r.want(r.say(alertmanagerKey, "am", cut), "RAM fired, AlertsOmitted fired", "CPU firing, RAM firing, AlertsOmitted firing")
}

func TestOmittedAlertsPage(t *testing.T) {
	r := newTestRoom(t)
	post := func(fields string, names ...string) []Event {
		return r.post(alertmanagerKey, "am", alertmanagerJSON(0, fields, names...))
	}
	post("", "A")
	r.act(Ack, 0)
	r.want(post(`"truncatedAlerts":1,`, "A"), "AlertsOmitted fired", "A acknowledged, AlertsOmitted firing")
	r.act(Ack, 0)
	r.want(post(`"truncatedAlerts":1,"notification_reason":"repeat interval elapsed",`, "A"), "", "A acknowledged, AlertsOmitted acknowledged")
	r.want(post(`"truncatedAlerts":"1",`, "A"), "AlertsOmitted fired", "A acknowledged, AlertsOmitted firing")
	r.want(post("", "A", "B"), "AlertsOmitted resolved, B fired", "A acknowledged, B firing")
	// The status and the common labels are those of the listed alerts only.
	r.want(post(`"status":"resolved","commonLabels":{"severity":"info"},"truncatedAlerts":1,`, "A!"),
		"A resolved, AlertsOmitted fired", "B firing, AlertsOmitted firing")
	if omitted := r.Open()[1]; !omitted.ShouldPage(SeverityCritical) {
		t.Errorf("the omitted alerts have the severity of the others: %+v", omitted)
	}
}

func TestTextsOfOtherMonitors(t *testing.T) {
	r := newTestRoom(t)
	post := func(topic, text string) []Event { return r.post(otherHookKey, topic, text) }
	r.want(post("checks", "backup is down"), "", "")
	r.want(post("alert", "backup is down"), "backup is down fired", "backup is down firing")
	r.want(post("alert", "backup is down"), "", "backup is down firing")
	r.want(post("alert", "the error rate is up"), "the error rate is up fired", "backup is down firing, the error rate is up firing")
	r.want(post("alert", "backup is up"), "backup is down resolved", "the error rate is up firing")
	r.want(post("checks", "backup is up"), "", "the error rate is up firing")
	if next, _ := r.Cursor(99, r.clock); len(r.replay(next).Open()) != 1 {
		t.Errorf("a replay from %d takes the end of an alert for a new one", next)
	}
	r.act(Resolve, 0)
	r.want(post("alert", "TRIGGERED: shop - check failed"), "shop - check failed fired", "shop - check failed firing") // Gatus
	r.want(post("alert", "RESOLVED: shop - check failed"), "shop - check failed resolved", "")
	r.want(post("alert", "RESOLVED: shop - check failed"), "", "")
	r.want(post("x", "RESOLVED job\nFIRING job"), "job fired", "job firing")
	r.want(post("alert", "all is well\nRESOLVED job"), "job resolved", "")
	r.want(post("alert", "Backup failed\nRESOLVED 3 of 10 hosts"), "Backup failed fired", "Backup failed firing")
}

// An action covers exactly the chosen alerts.
func TestActionNamesItsAlerts(t *testing.T) {
	r := newTestRoom(t)
	for _, names := range [][]string{{"A/1"}, {"A/2", "B/1"}, {"A/3"}, {"B/2"}, {"A/4"}, {"A/5"}} {
		r.report(0, names...)
	}
	seen := Selection{IDs: []string{r.Open()[0].GroupID()}, AsOf: r.LastSeq()}
	r.report(0, "A/unseen")
	seen, _ = ParseSelection(seen.String())
	out := r.Messages(Action{Verb: Ack}, r.Select(seen))
	var topics []string
	for _, m := range out {
		topics = append(topics, m.Topic)
	}
	if want := []string{"alert.ack"}; !slices.Equal(topics, want) {
		t.Errorf("the topics are %q, want %q", topics, want)
	}
	r.publish(bob, out...)
	r.want(nil, "", "A acknowledged, A acknowledged, B firing, A acknowledged, B firing, A acknowledged, A acknowledged, A firing")

	r = newTestRoom(t)
	var storm []string
	for i := range 700 {
		storm = append(storm, fmt.Sprintf("Down/%d", i))
	}
	r.report(0, storm...)
	r.publish(pagerKey, r.Messages(Action{Verb: Ack, By: "ann"}, r.Open()[1:])...)
	if left := r.Unacked(); len(left) != 1 || left[0].Where() != "pod=0" || len(r.stored) != 4 {
		t.Errorf("%d alerts are left after %d messages", len(left), len(r.stored))
	}
}

func TestDeletedMessageLeavesTheState(t *testing.T) {
	r := newTestRoom(t)
	r.say(bob, "alert", "the password is hunter2")
	r.post(otherHookKey, "x", "FIRING Login: hunter2 was refused")
	r.act(Ack, 0)
	r.post(otherHookKey, "x", "FIRING Login: refused")
	r.Remove(1)
	r.Remove(2)
	if r.want(nil, "", "Login acknowledged"); strings.Contains(fmt.Sprintf("%+v %s", r.State, r.stored[2].Data), "hunter2") {
		t.Errorf("the text is still in %+v", r.State)
	}
	r.Remove(4)
	r.want(nil, "", "")
}

func TestSeverityThreshold(t *testing.T) {
	for label, want := range map[string][3]bool{ // at the thresholds info, warning and critical
		"none": {true, false, false}, "Info": {true, false, false}, "warning": {true, true, false},
		"critical": {true, true, true}, "error": {true, true, true}, "": {true, true, true}, "dringend": {true, true, true},
	} {
		a := Alert{Severity: label}
		if got := [3]bool{a.ShouldPage(SeverityInfo), a.ShouldPage(DefaultThreshold), a.ShouldPage(SeverityCritical)}; got != want {
			t.Errorf("%q rings %v, want %v", label, got, want)
		}
	}
	if _, err := ParseSeverity("high"); bus.CodeOf(err) != bus.Invalid {
		t.Errorf("an unknown threshold: %v", err)
	}
}

func TestWhereAndLink(t *testing.T) {
	for want, labels := range map[string]map[string]string{
		"pod=api-7f9 namespace=pay":    {"container": "api", "instance": "10.0.0.1:8080", "job": "ksm", "namespace": "pay", "pod": "api-7f9"},
		"deployment=api namespace=pay": {"deployment": "api", "namespace": "pay", "pod": "kube-state-metrics-1"},
		"instance=db1 mountpoint=/var": {"instance": "db1", "job": "node", "mountpoint": "/var", "device": "sda"},
		"":                             {"team": "ops"},
	} {
		if got := (Alert{Labels: labels}).Where(); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
	a := Alert{Links: []string{"javascript:alert(1)", "https://wiki@evil.example", "/graph", "https://wiki.example.org/a"}}
	if a.Link() != "https://wiki.example.org/a" {
		t.Errorf("the link is %q", a.Link())
	}
}

// Uptime Kuma reports no end of an outage during maintenance. Its next outage pages all the same, and its reminders do not.
func TestKumaOutageAfterMaintenance(t *testing.T) {
	for _, c := range []struct{ change, reminder string }{{"true", "false"}, {"1", "0"}} {
		r := newTestRoom(t)
		down := func(important, why string) []Event {
			const document = `{"heartbeat":{"status":0,"important":%s,"msg":%q},"monitor":{"id":3,"name":"db1"},"msg":"[db1] down"}`
			return r.post(otherHookKey, "kuma", fmt.Sprintf(document, important, why))
		}
		r.want(down(c.change, "timeout"), "db1 fired", "db1 firing")
		r.want(r.act(Ack, time.Hour), "db1 acknowledged bob", "db1 acknowledged")
		r.want(down(c.reminder, "timeout"), "", "db1 acknowledged")
		r.want(down(c.change, "certificate has expired"), "db1 fired", "db1 firing")
	}
}
