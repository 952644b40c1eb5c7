package ui

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

var consoleNow = time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)

func before(d time.Duration) *time.Time { return new(consoleNow.Add(-d)) }

// The list begins with the worst queue, and the overview names exactly the queues and consumers that need attention.
func TestWorstQueuesComeFirst(t *testing.T) {
	page := buildQueuesPage(map[bus.RoomID]roomQueues{
		"r": {
			readAt: consoleNow,
			queues: []bus.QueueStatus{
				{Room: "r", Name: "busy", Waiting: 900, Running: 1, OldestAt: before(time.Minute)},
				{Room: "r", Name: "just-sent", Waiting: 1, OldestAt: before(time.Second)},
				{Room: "r", Name: "lost-long-ago", LostJobs: 1, LostAt: before(8 * 24 * time.Hour)},
				{Room: "r", Name: "paused", Paused: true, Waiting: 2, OldestAt: before(time.Hour)},
				{Room: "r", Name: "slow", Waiting: 5, Running: 1, OldestAt: before(time.Hour)},
				{Room: "r", Name: "alone", Waiting: 240, OldestAt: before(time.Minute)},
				{Room: "r", Name: "failing", DeadLetters: 1, IdleWorkers: 1},
				{Room: "r", Name: "losing", LostJobs: 3, LostAt: before(time.Hour)},
			},
			consumers: []bus.ConsumerInfo{
				{Name: "read", Kind: bus.ConsumerDurable, Handle: "bob", Lag: 50, LastAt: before(time.Second)},
				{Name: "done", Kind: bus.ConsumerDurable, Handle: "bob"},
				{Name: "left", Kind: bus.ConsumerDurable, Handle: "bob", Lag: 7, LastAt: before(time.Hour)},
			},
		},
		"silent": {err: bus.E(bus.Unavailable, "no leader")},
	}, consoleNow)
	overview := queueAttention(page)
	var got []string
	for _, item := range overview.Items {
		got = append(got, item.Subject+" "+item.Text)
	}
	want := []string{
		"Queue losing of r has lost 3 of its jobs to the retention of its room",
		"Queue failing of r has 1 dead letter",
		"Queue alone of r has 240 waiting jobs, and no worker",
		"Queue slow of r is behind, with 5 waiting jobs",
		"Queue paused of r is paused, with 2 waiting jobs",
		"Consumer left of bob in r is 7 messages behind, and nobody reads it",
		"The queues of 1 room cannot be read.",
	}
	if got = append(got, overview.Unknown...); !reflect.DeepEqual(got, want) {
		t.Errorf("the overview says:\n%s", strings.Join(got, "\n"))
	}
}

func TestQueueHistory(t *testing.T) {
	var history []queueSample
	for _, step := range []struct {
		after      time.Duration
		deliveries uint64
		points     int
		rate       float64
	}{
		{0, 1000, 1, 0},
		{time.Second, 1010, 1, 0}, // too soon
		{10 * time.Second, 1050, 2, 5},
		{historyLength + 5*time.Second, 1050, 2, 0}, // the first point is too old
		{historyLength + time.Minute, 3, 1, 0},      // the queue was created again
	} {
		history = addSample(history, bus.QueueStatus{Deliveries: step.deliveries}, consoleNow.Add(step.after))
		if len(history) != step.points || history[len(history)-1].Rate != step.rate {
			t.Errorf("after %s: %+v", step.after, history)
		}
	}
}

// The rates of the nodes add up, and earlier points stay as they were when a node dies.
func TestRatesKeepTheirPast(t *testing.T) {
	cluster := &bus.Cluster{Nodes: []bus.ClusterNode{
		{Status: bus.NodeServing, Rates: &bus.NodeRates{Plain: 2, Accounts: []bus.MessageRate{{Name: "shop", PerSecond: 1}}}},
		{Status: bus.NodeServing, Rates: &bus.NodeRates{
			Plain: 1, Durable: 30, Rooms: []bus.MessageRate{{Name: "ops", PerSecond: 20}}, Accounts: []bus.MessageRate{{Name: "shop", PerSecond: 4}},
		}},
		{Status: bus.NodeServing}, // without rates
	}}
	rates := ratesView{}.withReport(cluster, consoleNow)
	want := []rateSource{{"all plain rooms", 3}, {"room ops", 20}, {"other durable rooms", 10}, {"account shop", 5}}
	if !reflect.DeepEqual(rates.Sources, want) {
		t.Errorf("sources: %v", rates.Sources)
	}
	cluster.Nodes[1].Status = bus.NodeUnresponsive
	rates = rates.withReport(cluster, consoleNow.Add(time.Second)).withReport(cluster, consoleNow.Add(rateInterval))
	if len(rates.Points) != 2 || rates.Points[0].Rate != 38 || rates.Points[1].Rate != 3 {
		t.Errorf("points: %v", rates.Points)
	}
}

func TestAccountFindings(t *testing.T) {
	limits := bus.AppAccountLimits{Disk: 1000, Memory: 1000, Streams: 10, Consumers: 10, Connections: 10}
	for want, a := range map[string]bus.AppAccountInfo{
		"":                                     {Usage: bus.AppAccountLimits{Disk: 800}, Streams: []bus.AppStream{{Leader: "n1"}}},
		"uses 90 % of its limit of streams":    {Usage: bus.AppAccountLimits{Disk: 850, Streams: 9}},
		"has reached its limit of connections": {Usage: bus.AppAccountLimits{Connections: 10}},
		"is not yet configured on n3":          {MissingOn: []string{"n3"}},
		"has no leader for its stream ORDERS":  {Streams: []bus.AppStream{{Name: "ORDERS"}}},
	} {
		a.Declared = true
		a.Limits = limits
		if got := worstAccountProblem(a).Text; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestInviteStates(t *testing.T) {
	for want, i := range map[string]bus.InviteInfo{
		"open":                        {Reusable: &bus.InviteReuse{MaxUses: 5}, Uses: 4},
		"used up":                     {Reusable: &bus.InviteReuse{MaxUses: 5}, Uses: 5},
		"invalidated: ann is revoked": {Dead: "ann is revoked"},
	} {
		i.Status = bus.InviteOpen
		i.ExpiresAt = consoleNow.Add(time.Hour)
		if got := describeInvite(i, consoleNow).State; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// A host is absent only if every node has said so, and a machine that no invite has enrolled is no host.
func TestHostIsUnknownWhileNodeIsSilent(t *testing.T) {
	users := []bus.UserInfo{
		{Handle: "web-1", Role: bus.Member, Machine: true, Status: bus.Active, Invite: "9f86d081884c7d65"},
		{Handle: "ci", Role: bus.Member, Machine: true, Status: bus.Active},
	}
	for want, missing := range map[string][]string{"absent": nil, "unknown": {"n2"}} {
		if hosts := listHosts(users, bus.ConnectionList{Missing: missing}, nil); len(hosts) != 1 || hosts[0].State != want {
			t.Errorf("without %v: %+v", missing, hosts)
		}
	}
}

// The headline never contradicts the list below it, and a health check is not reported as an intruder.
func TestAuditHeadlineCoversEveryDenial(t *testing.T) {
	ci, unknown := "U"+strings.Repeat("C", 55), "U"+strings.Repeat("X", 55)
	for want, entry := range map[string]bus.AuditEntry{
		"ci was denied access.":                 {Kind: bus.AuditDenial, Action: "user.list", Actor: ci, Code: bus.Forbidden},
		"Only unknown keys were denied access.": {Kind: bus.AuditConnect, Actor: unknown, User: unknown, Result: "deny", Detail: "unknown"},
		"No user was denied access.": {
			Kind: bus.AuditConnect, Actor: unknown, User: unknown, Result: "deny", Detail: "unknown, calls itself unibus doctor",
		},
	} {
		events := toAuditEvents([]bus.AuditRecord{{AuditEntry: entry}}, map[string]string{ci: "ci"})
		if got := auditHeadline(events); got != want || len(events) != 1 {
			t.Errorf("%q above %+v, want %q", got, events, want)
		}
	}
}

func TestHeadersAreBoundedText(t *testing.T) {
	got := listHeaders(nats.Header{"A": {"1", "\x1b[2J"}, "B": {strings.Repeat("x", maxHeaderBytes)}})
	if want := [][2]string{{"A", "1"}, {"A", "\ufffd[2J"}, {"…", "more headers are not shown"}}; !reflect.DeepEqual(got, want) {
		t.Errorf("headers: %q", got)
	}
}

func TestTopicFilters(t *testing.T) {
	for filter, isValid := range map[string]bool{"": true, "a.b": true, "*.b.>": true, ">": true, "a.>.b": false, "a*": false, "a..b": false, "a/b": false} {
		if err := checkTopicFilter(filter); (err == nil) != isValid {
			t.Errorf("%q: %v", filter, err)
		}
	}
}

// An account is not nearly full for streams that are meant to be full, unless they lack headroom.
func TestFullStreamsAreNoFinding(t *testing.T) {
	a := bus.AppAccountInfo{
		Declared: true, Usage: bus.AppAccountLimits{Disk: 90 << 20},
		Reservations: &bus.AppReservations{Disk: bus.AppReservation{Reserved: 90 << 20}},
	}
	for limit, want := range map[int64]string{100 << 20: "", 91 << 20: "uses 98 % of its limit of disk"} {
		a.Limits.Disk = limit
		if got := worstAccountProblem(a).Text; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
