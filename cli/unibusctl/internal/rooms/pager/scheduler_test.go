package pager

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
)

func teamOfFive() roster {
	return newRoster(writer("ann"), writer("bob"), writer("cat"), writer("dan"), writer("eve"))
}

// withOnCall has ann on call, and bob behind her.
func withOnCall() roster { return newRoster(writer("ann", onShift), writer("bob")) }

// Escalation ends with everybody, and then repeats more and more slowly. A standby worker keeps the times.
func TestEscalationEndsWithEverybody(t *testing.T) {
	members := newRoster(writer("ann"), writer("bob"), writer("cat"))
	members.First = []stepRoom{
		{Room: "oncall", Members: []bus.MemberInfo{writer("ann")}}, {Room: "leads", Members: []bus.MemberInfo{writer("bob")}},
	}
	s := newSimulation(t, members)
	s.post(firing("DiskFull", "critical", 1))
	for range 8 {
		s.pass(57 * time.Minute)
		s.failOver()
	}
	s.wantRings("ann", "0 10 15 25 45 85 165 285 405")
	s.wantRings("bob", "5 10 15 25 45 85 165 285 405")
	s.wantRings("cat", "10 15 25 45 85 165 285 405")
}

// Each page sounds on Android for somebody who swipes nothing away, and only one notification shows at a time.
func TestEveryPageSoundsOnAndroid(t *testing.T) {
	s := newSimulation(t, withOnCall())
	s.post(firing("InTheAfternoon", "critical", 1))
	s.act(alerts.Action{Verb: alerts.Ack}, "InTheAfternoon")
	s.wantText("ann", "Acknowledged by ann: [critical] InTheAfternoon (pod=pod-0)")
	s.pass(time.Hour)
	s.failOver()
	s.post(firing("AtNight", "critical", 1))
	s.pass(6 * time.Minute)
	s.wantRings("ann", "0 60 65")
	showing := 0
	for id, shows := range s.showing {
		if shows && strings.HasPrefix(id, s.last("ann").Topic) {
			showing++
		}
	}
	if showing != 1 {
		t.Errorf("%d notifications show", showing)
	}
	s.post(resolved(firing("InTheAfternoon", "critical", 1)), resolved(firing("AtNight", "critical", 1)))
	s.pass(time.Minute)
	s.wantText("ann", "Resolved: [critical] AtNight (pod=pod-0)\nResolved: [critical] InTheAfternoon (pod=pod-0)")
}

// The new alert leads with its details, whatever else is open, and groups take one line.
func TestPageLeadsWithTheNewAlert(t *testing.T) {
	members := withOnCall()
	members.Members = append(members.Members, writer("cat", func(m *bus.MemberInfo) { m.Expired = true }))
	s := newSimulation(t, members)
	s.post(firing("KubePodCrashLooping", "warning", 30))
	power := firing("DatacenterDown", "critical", 1)
	power[0].Labels["namespace"] = "pay"
	power[0].Annotations = map[string]string{
		"summary": "Rack 2 has lost power", "description": "Both feeds are down.", "runbook_url": "https://wiki.example.org/power",
	}
	s.post(power)
	s.wantText("ann", `[critical] DatacenterDown: Rack 2 has lost power
pod=pod-0 namespace=pay
Both feeds are down.
https://wiki.example.org/power

Also unacknowledged:
[warning] KubePodCrashLooping (30 alerts: pod=pod-0; …)

Not paged: cat (access expired)`)
	n := s.last("ann")
	if n.Title != "alerts: [critical] DatacenterDown pod=pod-0 namespace=pay" || len(n.Actions) != 2 ||
		n.Actions[0].Label != "Acknowledge" || n.Actions[1].URL != "https://wiki.example.org/power" || !n.sounds {
		t.Errorf("%+v", n)
	}
	s.post(firing("Slow", "warning", 1))
	if text := s.last("ann").Message; !strings.HasPrefix(text, "[warning] Slow\n") {
		t.Errorf("a new warning does not lead:\n%s", text)
	}
}

// A button acknowledges what its notification showed: no later alert, none that did not fit, none below the threshold
// and none that was unacknowledged since. What did not fit rings next.
func TestButtonAcknowledgesOnlyWhatItShowed(t *testing.T) {
	s := newSimulation(t, withOnCall())
	s.post(firing("A", "critical", 2), firing("Watchdog", "none", 1))
	first := s.rings("ann")[0]
	s.post(firing("A", "critical", 3), firing("B", "critical", 1))
	if got := s.press(first); !slices.Equal(got, []string{"A", "A"}) {
		t.Errorf("the first button acknowledges %q", got)
	}
	s.pass(time.Minute)
	s.act(alerts.Action{Verb: alerts.Unack}, "A")
	if got := s.press(first); got != nil {
		t.Errorf("a replayed press acknowledges %q", got)
	}

	s = newSimulation(t, withOnCall())
	var many []testAlert
	for i := range 60 {
		many = append(many, firing(fmt.Sprintf("Rule%02d", i), "critical", 2)...)
	}
	s.post(many)
	for page, left := 0, len(many); left > 0; page++ {
		n := s.rings("ann")[page] // at once, without waiting for a step
		got := s.press(n)
		for _, name := range got {
			if !strings.Contains(n.Message, name) {
				t.Errorf("%s is acknowledged unseen", name)
			}
		}
		if left -= len(got); left > 0 && !strings.Contains(n.Message, fmt.Sprintf("and %d more, which the button does not", left)) {
			t.Fatalf("%d are left after\n%s", left, n.Message)
		}
	}
}

// A pager of an earlier release understands the usual button and the record of a page, and this one continues after
// a record of that release.
func TestEarlierReleaseSharesTheRoom(t *testing.T) {
	s := newSimulation(t, withOnCall())
	s.store(keyFor("bob"), client.OutgoingMessage{Topic: "alert", Data: []byte("backup failed")})
	s.store(pagerKey, client.OutgoingMessage{Topic: "call.1.1.call", Data: []byte("called ann"), Header: nats.Header{
		"Unibus-Called": {"ann"}, "Unibus-Since": {testStart.Format(time.RFC3339)},
	}})
	s.pass(6 * time.Minute)
	s.wantRings("ann", "5")
	if !slices.ContainsFunc(s.received, func(m received) bool { return m.isDelete && m.to == "ann" && m.ID == "alerts" }) {
		t.Error("the notification of the earlier release stays")
	}
	if m := s.room[2]; m.Topic != "call.1.2.call" || m.Header.Get("Unibus-Called") != "ann,bob" || string(m.Data) != "paged ann, bob" {
		t.Errorf("the record is %+v", m)
	}
	if button := s.last("bob").Actions[0].Body; !strings.HasPrefix(button, "1-1.bob.") {
		t.Errorf("the button is %s", button)
	}
}

// Whatever an alert contains, ntfy accepts its notification, with every line that the button acknowledges.
func TestNotificationFitsAfterEscaping(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	for _, unit := range []string{`"`, `\`, "<", "\x01", "\u2028", "😀", "\xff", "a\n"} {
		s, long := newSimulation(t, withOnCall()), strings.Repeat(unit, 900)
		var all []testAlert
		for i := range 30 {
			one := firing(fmt.Sprint("Rule", i, long), long, 1)[0]
			one.Labels["pod"] = long
			one.Annotations = map[string]string{
				"summary": "s" + long, "description": "d" + long, "runbook_url": "https://example.org/?" + strings.Repeat(`"`, 370),
			}
			all = append(all, one)
		}
		s.post(all)
		if n := s.last("ann"); !n.sounds || strings.Count(n.Message, "Rule") != len(s.press(n)) {
			t.Errorf("%q: the page is\n%s", unit, n.Message)
		}
		s.post(resolved(all))
		s.pass(time.Minute)
		if n := s.last("ann"); !strings.HasPrefix(n.Message, "Resolved: ") {
			t.Errorf("%q: the update is\n%s", unit, n.Message)
		}
	}
}

// Alerts below the threshold arrive silently, and only at the first step. Unknown severities ring.
func TestSeverityDecidesWhatRings(t *testing.T) {
	for _, c := range []struct {
		threshold alerts.Severity
		severity  string
		rings     bool
	}{
		{alerts.DefaultThreshold, "info", false},
		{alerts.DefaultThreshold, "none", false},
		{alerts.DefaultThreshold, "warning", true},
		{alerts.SeverityCritical, "warning", false},
		{alerts.SeverityCritical, "purple", true},
		{alerts.SeverityCritical, "", true},
		{alerts.SeverityInfo, "info", true},
	} {
		s := newSimulation(t, withOnCall(), func(o *Options) { o.MinSeverity = c.threshold })
		s.post(firing("A", c.severity, 1))
		s.pass(20 * time.Minute)
		if n := s.last("ann"); !strings.Contains(n.Message, "A") || n.sounds != c.rings || (!c.rings && len(s.received) != 1) {
			t.Errorf("%+v: %+v", c, s.received)
		}
	}
}

// The text of a deleted message leaves the phone and is never sent again, also if the pager has missed the deletion.
func TestDeletedTextIsNotSentAgain(t *testing.T) {
	for _, isMissed := range []bool{false, true} {
		for _, others := range []int{0, 1} {
			s := newSimulation(t, withOnCall())
			s.post(firing("Other", "critical", others), firing("Fine", "info", 1))
			seq := s.store(keyFor("bob"), client.OutgoingMessage{Topic: "alert", Data: []byte("password hunter2")})
			s.pass(time.Minute)
			if s.deletedSeqs = []uint64{seq}; !isMissed {
				s.remove(seq)
			}
			before := len(s.received)
			s.pass(time.Hour)
			if after := fmt.Sprint(s.received[before:]); strings.Contains(after, "hunter2") || strings.Contains(s.last("ann").Message, "hunter2") {
				t.Errorf("missed: %t, %d others: %s", isMissed, others, after)
			}
		}
	}
}

// The command runs from its step on, and earlier for a person whom ntfy fails to reach.
func TestCommandIsASecondChannel(t *testing.T) {
	log := filepath.Join(t.TempDir(), "log")
	s := newSimulation(t, withOnCall(), func(o *Options) {
		o.ExecFrom = 2
		o.Forwarder.Command = `echo "$UNIBUS_TO $UNIBUS_RINGS $UNIBUS_OPEN $(head -n 1)" >>` + log
	})
	want := func(lines ...string) {
		t.Helper()
		raw, _ := os.ReadFile(log)
		_ = os.Remove(log)
		if got := slices.Sorted(strings.Lines(string(raw))); strings.Join(got, "") != strings.Join(append(lines, ""), "\n") {
			t.Errorf("the command got %q, want %q", got, lines)
		}
	}
	s.post(firing("A", "critical", 1))
	want()
	s.pass(6 * time.Minute)
	want("ann true 1 [critical] A", "bob true 1 [critical] A")
	s.wantRings("ann", "0 5")
	s.post(resolved(firing("A", "critical", 1)))
	want("ann false 0 Resolved: [critical] A (pod=pod-0)", "bob false 0 Resolved: [critical] A (pod=pod-0)")
	s.refused = []bus.Handle{"ann"}
	s.post(firing("B", "critical", 1))
	want("ann true 1 [critical] B")
	if s.channels.status.get(checkSending) == nil {
		t.Error("the failure of ntfy is not in the status")
	}
}

// A page that reaches nobody escalates early, and whoever was not reached is tried again.
func TestFailedPageIsRetried(t *testing.T) {
	s := newSimulation(t, withOnCall())
	s.refused = []bus.Handle{"ann"}
	s.post(firing("A", "critical", 1))
	s.pass(time.Minute)
	s.refused = nil
	s.pass(2 * time.Minute)
	s.wantRings("bob", "0.2")
	s.wantRings("ann", "1.2")
}

// An access request rings for the owners of its room, and does not escalate an alert that comes later.
func TestAccessRequestHasItsOwnEscalation(t *testing.T) {
	s := newSimulation(t, withOnCall())
	request := []bus.AccessRequestInfo{{Room: "ops", Handle: "gus", Role: bus.Writer, Seconds: 7200, At: testStart}}
	announce := func(all []bus.AccessRequestInfo) {
		for _, m := range s.state.RequestMessages(all, nil) {
			s.store(pagerKey, m)
		}
	}
	announce(request)
	s.pass(20 * time.Minute)
	s.post(firing("A", "critical", 1))
	s.wantRings("bob", "0 5 15")
	s.wantRings("ann", "20")
	announce(nil)
	s.pass(time.Minute)
	s.wantText("bob", "Closed: gus asks to be writer of room ops for 2h")
}

// A team of five, who are all paged, stays within the 250 messages a day of ntfy.sh. Deletions and silent updates count.
func TestNightStaysWithinTheQuota(t *testing.T) {
	noise := func(s *simulation, minutes int) { // an alert below the threshold flaps
		for i := range minutes / 10 {
			if all := firing("Noise", "info", 1); i%2 == 0 {
				s.post(all)
			} else {
				s.post(resolved(all))
			}
			s.pass(10 * time.Minute)
		}
	}
	for name, night := range map[string]func(s *simulation) (alerts int){
		"nobody responds for 24 hours": func(s *simulation) int {
			s.post(firing("A0", "critical", 1))
			noise(s, 24*60-10)
			return 1
		},
		"nobody responds to four alerts in 12 hours": func(s *simulation) int {
			for i := range 4 {
				s.post(firing(fmt.Sprint("A", i), "critical", 1))
				noise(s, 180)
			}
			return 4
		},
		"eight alerts are acknowledged at the second page": func(s *simulation) int {
			for i := range 8 {
				all := firing(fmt.Sprint("A", i), "critical", 1)
				s.post(all)
				s.pass(6 * time.Minute)
				s.press(s.rings("ann")[len(s.rings("ann"))-1])
				noise(s, 40)
				s.post(resolved(all))
				noise(s, 40)
			}
			return 8
		},
		"a storm of 100 messages in 10 minutes": func(s *simulation) int {
			for i := range 100 {
				s.post(firing(fmt.Sprint("A", i), "critical", 2))
				s.pass(6 * time.Second)
			}
			s.pass(12 * time.Hour)
			return 1
		},
	} {
		s := newSimulation(t, teamOfFive())
		for i := range night(s) {
			if !strings.Contains(fmt.Sprint(s.rings("eve")), fmt.Sprint("[critical] A", i)) {
				t.Errorf("%s: alert %d has not rung", name, i)
			}
		}
		if t.Logf("%s: %d messages", name, len(s.received)); len(s.received) > 250 {
			t.Errorf("%s: over the quota", name)
		}
	}
}

// For random events and failovers, every firing alert above the threshold is acknowledged, snoozed, or rings: for the
// person on call or everybody within one step, and again within the longest repeat. Nothing else rings.
func TestEveryFiringAlertRings(t *testing.T) {
	const wait = 5 * time.Minute
	severities := map[string]string{"Aa": "critical", "Bb": "warning", "Cc": "odd", "Dd": "critical", "Ee": "info"}
	for seed := range uint64(25) {
		r, s := rand.New(rand.NewPCG(seed, 50)), newSimulation(t, withOnCall())
		dueFrom, starts := map[string]time.Time{}, map[string]time.Time{} // the model: when each open alert needs a response
		for range 40 {
			name := []string{"Aa", "Bb", "Cc", "Dd", "Ee"}[r.IntN(5)]
			one, before := firing(name, severities[name], 1), len(s.received)
			_, isOpen := dueFrom[name]
			switch event := r.IntN(8); {
			case !isOpen || event == 0: // a later start is a new alert
				dueFrom[name], starts[name] = s.clock, s.clock
				fallthrough
			case event == 1:
				one[0].StartsAt = starts[name]
				s.post(one)
			case event == 2:
				delete(dueFrom, name)
				one[0].StartsAt = starts[name]
				s.post(resolved(one))
			case event == 3:
				dueFrom[name] = s.clock.Add(20 * time.Minute)
				s.act(alerts.Action{Verb: alerts.Snooze, For: 20 * time.Minute}, name)
			case event == 4:
				dueFrom[name], one[0].StartsAt = s.clock.Add(time.Hour), starts[name]
				s.act(alerts.Action{Verb: alerts.Ack, For: time.Hour}, name)
				s.post(one) // it keeps firing
			case event == 5 && dueFrom[name].After(s.clock):
				dueFrom[name] = s.clock
				s.act(alerts.Action{Verb: alerts.Unack}, name)
			default:
				s.failOver()
			}
			s.pass([]time.Duration{2 * time.Second, 2 * time.Minute, 7 * time.Minute, 30 * time.Minute}[r.IntN(4)])

			for name, severity := range severities {
				from, isOpen := dueFrom[name]
				names := func(m received) bool { return m.sounds && strings.Contains(m.Message, name) }
				for _, m := range lists.Filter(s.received[before:], names) {
					if !isOpen || severity == "info" || m.at.Before(from) {
						t.Fatalf("seed %d: %s rings at %s, and is due from %s", seed, name, m.at, from)
					}
				}
				for who, limit := range map[bus.Handle]time.Duration{"ann": wait, "bob": 2 * wait} {
					if !isOpen || severity == "info" {
						continue
					}
					deadline := from.Add(limit)
					if all := lists.Filter(s.rings(who), func(m received) bool { return names(m) && !m.at.Before(from) }); all != nil {
						if first := all[0].at; first.After(deadline.Add(time.Second)) {
							t.Fatalf("seed %d: %s is due from %s, and rings for %s at %s", seed, name, from, who, first)
						}
						deadline = all[len(all)-1].at.Add(maxRepeatInterval)
					}
					if s.clock.After(deadline.Add(time.Second)) {
						t.Fatalf("seed %d: %s is due from %s, and has not rung for %s by %s", seed, name, from, who, deadline)
					}
				}
			}
		}
	}
}

// The guide's settings for a paging service open an incident at their step, and resolve it after an acknowledgement.
func TestRecipeForPagingService(t *testing.T) {
	for _, program := range []string{"jq", "curl"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("there is no %s: make tools", program)
		}
	}
	events := make(chan string, 10)
	service := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var e struct {
			Key     string `json:"routing_key"`
			Action  string `json:"event_action"`
			Payload struct{ Summary string }
		}
		err := json.NewDecoder(r.Body).Decode(&e)
		events <- fmt.Sprint(e, err)
	}))
	defer service.Close()
	page, err := os.ReadFile("../../../../../docs/rooms/paging.md")
	if err != nil {
		t.Fatal(err)
	}
	block := regexp.MustCompile("(?s)ROUTING_KEY=.*?\n```").FindString(string(page))
	parsed, err := ParseEnvFile([]byte(strings.Replace(block, "https://events.pagerduty.com", service.URL, 1)))
	file := parsed.Values()
	if err != nil || !strings.Contains(file["COMMAND"], service.URL) {
		t.Fatalf("%q, %v", file, err)
	}
	s := newSimulation(t, newRoster(writer("ann")), func(o *Options) {
		o.ExecFrom, _ = strconv.Atoi(file["EXEC_FROM"])
		o.Forwarder.Command = file["COMMAND"]
		o.Forwarder.Environ = []string{"PATH=" + os.Getenv("PATH"), "ROUTING_KEY=key"}
	})
	s.store(keyFor("ann"), client.OutgoingMessage{Topic: "alert", Data: []byte(`"}; $(id)`)})
	s.pass(16 * time.Minute)
	s.press(s.last("ann"))
	close(events)
	var got []string
	for e := range events {
		got = append(got, e)
	}
	if want := []string{`{key trigger {"}; $(id)}} <nil>`, `{key resolve {Acknowledged by ann: "}; $(id)}} <nil>`}; !slices.Equal(got, want) {
		t.Errorf("the service gets %q", got)
	}
}
