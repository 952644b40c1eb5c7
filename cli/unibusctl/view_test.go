package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/join"
	"unibus.internal/cli/unibusctl/internal/ops/doctor"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
	"unibus.internal/cli/unibusctl/internal/term"
)

var fixtureNow = time.Date(2027, 1, 31, 12, 0, 0, 0, time.UTC)

const fixtureDay = 24 * time.Hour

func fixtureTime(d time.Duration) *time.Time { return new(fixtureNow.Add(d)) }

func fixtureKey(handle string) string {
	return "U" + strings.Repeat(strings.ToUpper(handle)+"7", 55)[:55]
}

func fixtureUser(handle string, role bus.Role, status bus.Status) bus.UserInfo {
	return bus.UserInfo{
		Handle: bus.Handle(handle), NKey: fixtureKey(handle), Role: role, Status: status,
		CreatedAt: *fixtureTime(-40 * fixtureDay),
	}
}

// terminalApp returns an app whose stdout and stderr are one window of 80 columns.
func terminalApp() (a *app, screen *bytes.Buffer) {
	a, screen, _ = testApp()
	a.Out, a.Err, a.Now = term.NewTerminalScreen(screen, 80), term.NewTerminalScreen(screen, 80), func() time.Time { return fixtureNow }
	return a, screen
}

// fixtureCluster returns the health responses of three nodes, of which the last down are stopped. Without a quorum there
// is no cluster report.
func fixtureCluster(down int) (health []nodes.Health, clusterReport *bus.Cluster) {
	clusterReport = &bus.Cluster{Node: "n1"}
	for i := range 3 {
		name := fmt.Sprintf("n%d", i+1)
		url := "https://" + name + ".example.org:8470"
		h := nodes.Health{
			URL: url, Node: name, Status: "ok", Version: "v1.4.0", Ready: true, Reached: true,
			Until: fixtureTime(300 * fixtureDay),
		}
		report := bus.ClusterNode{
			Node: name, Status: bus.NodeServing, AheadMS: int64(i), Leads: 3, Replicas: 9, Messages: []int64{120},
			Space: bus.NodeSpace{Used: 12 << 20, Reserved: 6 << 30, Limit: 16 << 30, Free: 70 << 30},
		}
		switch {
		case i >= 3-down:
			h = nodes.Health{URL: url, Status: "unreachable", Error: `Get "` + url + `/healthz": dial tcp: connect: connection refused`}
			report.Status, report.Why = bus.NodeUnresponsive, "it does not report"
		case down >= 2:
			h.Status, h.Ready, h.Error = "unavailable", false, "no lease: no answer from the stream: no leader"
		}
		health, clusterReport.Nodes = append(health, h), append(clusterReport.Nodes, report)
	}
	if down >= 2 {
		return health, nil
	}
	nodes.NameSilent(health, clusterReport.Nodes)
	return health, clusterReport
}

func fixtureDoctorReport(down int) (r doctor.Report) {
	r.Nodes = 3
	r.Skipped = []string{"the state of the server of n1: give --sys-seed", "the state of the server of n2: give --sys-seed"}
	for i := range 3 {
		for _, name := range []string{"cert.api", "membership", "nats.tls"} {
			c := doctor.Check{Node: fmt.Sprintf("n%d", i+1), Name: name}
			if i >= 3-down {
				c.Node = c.Node + ".example.org:4250"
				c.Status = term.Critical
				c.Detail = "does not answer: connection refused"
				c.IsSilent = name != "cert.api"
				c.Hint = "systemctl status unibus-nats"
			}
			r.Checks = append(r.Checks, c)
		}
	}
	for _, name := range []string{"KV_UNIBUS_handles", "KV_UNIBUS_users"} {
		r.Checks = append(r.Checks, doctor.Check{
			Node: "cluster", Name: "bucket " + name, Status: []term.Severity{term.OK, term.Warning, term.Critical}[down],
			Detail: []string{"", "R2, leader n2, followers current 1/2", "no leader"}[down],
			Hint:   "nats --context unibus-ops stream info " + name,
		})
	}
	return r
}

func fixtureChange(what string, down int) bus.Change {
	up := 3 - down
	return bus.Change{What: what, Revision: 187, Holders: 2 * up, Callouts: fmt.Sprintf("%d/%d", up, up), ElapsedMS: 7, Verified: true}
}

func fixtureQueues() []client.QueueInfo {
	idle := client.QueueInfo{
		Room: "builds", Name: "mail", Topics: []string{"mail", "mail.>"}, MaxDeliver: 5, AckWaitSeconds: 30, MaxAckPending: 1000,
	}
	behind := idle
	behind.Name = "resize"
	behind.Topics = []string{"image.*"}
	behind.Waiting = 1200
	behind.OldestAt = fixtureTime(-95 * time.Minute)
	behind.InProgress = 4
	behind.DeadLetters = 2
	behind.LostJobs = 17
	behind.LostAt = fixtureTime(-5 * time.Minute)
	return []client.QueueInfo{idle, behind}
}

// terminalScreens are the most used outputs, by the command line that shows them.
func terminalScreens() map[string]func(a *app) error {
	bob, ann := fixtureUser("bob", bus.Member, bus.Active), fixtureUser("ann", bus.Admin, bus.Active)
	bob.ExpiresAt = fixtureTime(30 * fixtureDay)
	detail := bus.UserDetail{
		UserInfo: bob, Rooms: []bus.RoomGrant{{Room: "alerts", Role: bus.Reader}, {Room: "ops", Role: bus.Writer}},
		Invitations: []bus.RoomInvitation{{Room: "vault", Role: bus.Writer, Handle: "ann"}},
	}
	members := []bus.MemberInfo{
		{Handle: "ann", Role: bus.Owner, Status: bus.Present, UserStatus: bus.Active, AddedAt: *fixtureTime(-40 * fixtureDay)},
		{Handle: "bob", Role: bus.Writer, Status: bus.Present, UserStatus: bus.Active, AddedAt: *fixtureTime(-time.Hour), ExpiresAt: fixtureTime(7 * time.Hour), Afterwards: bus.Reader},
		{Handle: "cat", Role: bus.Reader, Status: bus.Invited, UserStatus: bus.Active, AddedAt: *fixtureTime(-time.Minute)},
	}
	alerts := bus.RoomInfo{
		Room: "alerts", Status: bus.RoomActive, Durable: true, Members: 2, CreatedAt: *fixtureTime(-40 * fixtureDay),
		Description: "what Alertmanager reports about the machines in both data centres, day and night",
		Retention:   &bus.Retention{MaxBytes: 32 << 20, MaxAgeSeconds: 30 * 24 * 3600},
	}
	revoked := fixtureChange("revoked bob", 0)
	revoked.Closed, revoked.Servers = 2, "3/3"
	change := func(c bus.Change) func(*app) error { return func(a *app) error { return printChange(a, c) } }
	all := map[string]func(a *app) error{
		"--help": func(a *app) error { return a.Run(context.Background(), a.rootCommand(), []string{"--help"}, nil) },
		"room --help": func(a *app) error {
			return a.Run(context.Background(), a.rootCommand(), []string{"room", "--help"}, nil)
		},
		"user revoke":        change(revoked),
		"user revoke -v":     func(a *app) error { a.Verbose = true; return printChange(a, revoked) },
		"room add":           change(fixtureChange("bob is writer of room ops", 0)),
		"room add, one down": change(fixtureChange("bob is writer of room ops", 1)),
		"room create":        change(fixtureChange(describeNewRoom(bus.NewRoom{Room: "ops"}), 0)),
		"user revoke, one down": func(*app) error {
			c := fixtureChange("revoked bob", 1)
			c.Verified, c.Unproven, c.Servers = false, []string{"n3"}, "2/3"
			return checkConfirmed(c, "repeat unibusctl user revoke to prove it")
		},
		"pub": func(a *app) error { return a.Printf("%s", messaging.Receipt("alerts", 42)) },
		"pub, two down": func(*app) error {
			health, _ := fixtureCluster(2)
			return quorumError(nodes.Assess(nodes.Evidence{Health: health}, fixtureNow))
		},
		"history": func(a *app) error {
			return errors.Join(a.PrintMessage(messaging.Heading(fixtureNow, 41, "ann", "text"), "deploy begins"),
				a.PrintMessage(messaging.Heading(fixtureNow, 42, "backup (hook)", "alert"),
					"the nightly backup of db1 has failed: no space left on device"))
		},
		"join": func(a *app) error { return showJoinResult(a, join.Result{User: detail}) },
		"whoami": func(a *app) error {
			return printUser(a, detail,
				&bus.Quota{
					Rooms: bus.QuotaUsage{Used: 2, Limit: 500}, Changes: bus.QuotaUsage{Used: 9, Limit: 5000},
					Reserved: bus.QuotaUsage{Limit: 512 << 20}, Stored: bus.QuotaUsage{Limit: 2 << 30},
				})
		},
		"user list": func(a *app) error {
			return showUsers(a, []bus.UserInfo{ann, bob, fixtureUser("contractor", bus.Member, bus.Suspended)})
		},
		"room list": func(a *app) error {
			return showRooms(a, []bus.RoomInfo{
				alerts,
				{Room: "ops", Status: bus.RoomActive, Members: 12},
				{Room: "vault", Status: bus.RoomActive, Durable: true, Encrypted: true, Members: 3},
			})
		},
		"room show":    func(a *app) error { return showRoom(a, bus.RoomDetail{RoomInfo: alerts, Members: members[:2]}) },
		"room members": func(a *app) error { return showMembers(a, "alerts", members, memberPresence{}) },
		"room members with presence": func(a *app) error {
			all, p := fixtureFleet()
			return showMembers(a, "fleet", all, p)
		},
		"room members --machines": func(a *app) error {
			all, p := fixtureFleet()
			return showMembers(a, "fleet", all[:4], p)
		},
		"room files": func(a *app) error {
			return showFiles(a, []bus.BlobInfo{{
				Name: "runbook.pdf", Size: 3 << 19,
				CreatedAt: *fixtureTime(-36 * time.Hour), CreatedBy: ann.NKey,
			}}, nil)
		},
		"room requests": func(a *app) error {
			return showRequests(a,
				[]bus.AccessRequestInfo{{
					Room: "ops", Handle: "bob", Role: bus.Writer, Seconds: 7200,
					At: *fixtureTime(-90 * time.Second), Why: "restore db1",
				}})
		},
		"room forwarders": func(a *app) error {
			return printForwarders(a, []bus.ForwardInfo{
				{Forward: bus.Forward{Room: "alerts", Name: "chat", Next: 43, Holder: "n1/9f86d081"}, Handle: "ann", Is: bus.ForwarderActive},
				{Forward: bus.Forward{Room: "alerts", Name: "mail", Next: 17}, Handle: "ann", Is: bus.ForwarderNoWorker, Seen: *fixtureTime(-time.Hour)},
			})
		},
		"queue create": func(a *app) error { return printCreatedQueue(a, fixtureQueues()[0], false) },
		"queue list":   func(a *app) error { return printQueues(a, fixtureQueues()) },
		"queue info":   func(a *app) error { return printQueue(a, fixtureQueues()[1]) },
		"queue jobs": func(a *app) error {
			status := bus.QueueStatus{Room: "builds", Name: "resize", Paused: true, Waiting: 1, Running: 1}
			job := bus.JobInfo{Job: 17, Topic: "resize.large", Handle: "ann", Size: 1500, Time: *fixtureTime(-time.Hour)}
			return printJobs(a, bus.JobList{QueueStatus: status, Jobs: []bus.UnfinishedJob{{JobInfo: job, State: bus.JobRunning}}}, 1)
		},
		"queue dead": func(a *app) error {
			job := bus.JobInfo{Job: 17, Topic: "resize.large", Handle: "ann", Time: *fixtureTime(-time.Hour)}
			letter := bus.DeadLetter{JobInfo: job, Deliveries: 5, Reason: "terminated: exit status 1 in delivery 5, the last one"}
			return printDeadLetters(a, bus.DeadLetterList{Room: "builds", Queue: "resize", Total: 3, Next: 20, DeadLetters: []bus.DeadLetter{letter}})
		},
		"consumer list": func(a *app) error {
			return printConsumers(a, "orders", []bus.ConsumerInfo{
				{Name: "shared-ship", Kind: bus.ConsumerQueue, Unacked: 4, LastAt: fixtureTime(-time.Minute)},
				{Name: "billing", Kind: bus.ConsumerDurable, Handle: "ann", Lag: 1200},
			})
		},
		"invite list": func(a *app) error {
			return showInvites(a, []bus.InviteInfo{
				{ID: "9f86d081884c7d65", Status: bus.InviteOpen, Role: bus.Member, Handle: "cat", ExpiresAt: *fixtureTime(fixtureDay), Rooms: []bus.InvitedRoom{{Room: "ops", Role: bus.Writer}}},
				{ID: "60303ae22b998861", Status: bus.InviteUsed, Role: bus.Member, UsedBy: &bob.SignPub},
			}, map[bus.UserKey]bus.Handle{bob.SignPub: "bob"})
		},
		"hook list": func(a *app) error {
			return showHooks(a, []bus.HookInfo{
				{Room: "alerts", Name: "backup", Topic: "backup", ExpectSeconds: 26 * 3600, Secrets: []bus.HookSecretInfo{{Handle: "ann"}}},
				{Room: "alerts", Name: "tickets", Reads: true, ExpiresAt: fixtureTime(-fixtureDay)},
			})
		},
		"alert list":    func(a *app) error { return printAlerts(a, fixtureAlertList(0)) },
		"alert list -v": func(a *app) error { a.Verbose = true; return printAlerts(a, fixtureAlertList(2)) },
		"alert ack":     showFixtureAck,
		"conn list": func(a *app) error {
			return printConnections(a, bus.ConnectionList{Connections: []bus.ConnectionInfo{
				{Handle: "bob", Server: "n2", CID: 77, Since: *fixtureTime(-3 * time.Hour), Address: "192.0.2.17:51234", Name: "unibusctl", Lang: "go", Version: "1.56.0"},
			}})
		},
		"audit list": func(a *app) error {
			record := func(kind bus.AuditKind, request, action, result, detail string) bus.AuditRecord {
				return bus.AuditRecord{AuditEntry: bus.AuditEntry{
					At: fixtureNow, Kind: kind, Request: request,
					Action: action, Result: result, Actor: "ann", User: "bob", Detail: detail,
				}}
			}
			return showAudit(a, []bus.AuditRecord{
				record(bus.AuditAttempt, "1", "user.suspend", "", ""), record(bus.AuditOutcome, "1", "user.suspend", "ok", ""),
				record(bus.AuditConnect, "", "connect", "deny", "suspended"), record(bus.AuditAttempt, "2", "user.revoke", "", ""),
			}, func(name string) string { return name })
		},
		"profile list": func(a *app) error {
			return showProfiles(a,
				[]client.Profile{
					{Name: "ann", APIURLs: []string{"https://n1:8470", "https://n2:8470"}},
					{Name: "test", APIURLs: []string{"https://test:8470"}},
				}, "ann")
		},
		"status -v": func(a *app) error {
			a.Verbose = true
			health, clusterReport := fixtureCluster(0)
			return showClusterStatus(a, health, clusterReport, nil, nil)
		},
		"status, a warning": func(a *app) error {
			health, clusterReport := fixtureCluster(0)
			clusterReport.Nodes[1].Warnings = []bus.NodeFault{{
				What: "its replica of ROOM_ops differs from the others",
				Next: "unibusctl cluster refill n2",
			}}
			return showClusterStatus(a, health, clusterReport, nil, nil)
		},
	}
	maps.Copy(all, streamScreens())
	for down, state := range []string{"", ", one down", ", two down", ", all down"} {
		all["status"+state] = func(a *app) error {
			health, clusterReport := fixtureCluster(down)
			return showClusterStatus(a, health, clusterReport, nil, nil)
		}
		if down < 3 {
			all["doctor"+state] = func(a *app) error {
				return showDoctor(a, fixtureDoctorReport(down), 900*time.Millisecond,
					map[string]string{"n3.example.org:4250": "n3", "n2.example.org:4250": "n2"})
			}
		}
	}
	return all
}

// Output at 80 columns must match the golden files in testdata/terminal. UNIBUS_UPDATE=1 regenerates them.
func TestTerminalScreens(t *testing.T) {
	for name, show := range terminalScreens() {
		t.Run(name, func(t *testing.T) {
			a, screen := terminalApp()
			code := a.ReportError(show(a))
			checkWidth(t, name, screen.String())
			got := fmt.Sprintf("%s[exit code %d]\n", screen, code)
			words := strings.FieldsFunc(name, func(r rune) bool { return strings.ContainsRune(" ,-", r) })
			file := filepath.Join("testdata", "terminal", strings.Join(words, "_")+".golden")
			if os.Getenv("UNIBUS_UPDATE") != "" {
				if err := os.WriteFile(file, []byte(got), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			if want, err := os.ReadFile(file); err != nil || got != string(want) {
				t.Errorf("got\n%s\nwant\n%s\n%v; if the change is intended: UNIBUS_UPDATE=1 go test -run TestTerminalScreens", got, want,
					err)
			}
		})
	}
}

func TestChangesReadAsSentences(t *testing.T) {
	for what, want := range map[string]string{
		"active alice":                   "Resumed alice",
		"suspended alice":                "Suspended alice",
		"already_revoked bob":            "No change: bob is already revoked",
		"already_revoked hook":           "No change: hook is already revoked",
		"already_writer bob in room ops": "No change: bob is already writer in room ops",
		"active is writer of room ops":   "active is now writer in room ops",
		"revoked is removed from room x": "Removed revoked from room x",
		"registered UABC as bob, member": "Added user bob as member",
		"hidden message 7 of room log":   "Deleted message 7 of room log",
		"closed 1 of bob":                "Closed 1 connection of bob",
		"already_later bob":              "No change: bob",
		"bob has what no release says":   "bob has what no release says",

		"already_revoked hook backup of room log":                       "No change: hook backup of room log is already revoked",
		"bob is owner until 2027-01-31, then reader again, of room ops": "bob is now owner in room ops until 2027-01-31, then reader again",
		"revoked bob; an admin gave them another key, UABC":             "Revoked bob; an admin gave them another key, UABC",
	} {
		if got := describeChange(what); got != want {
			t.Errorf("%s: got %q, want %q", what, got, want)
		}
	}
}

// The hints of cluster status and cluster wait never lead back to each other.
func TestNextStepIsNotCircular(t *testing.T) {
	a, _, _ := testApp()
	starting, _ := fixtureCluster(0)
	starting[2].Ready = false
	oneDown, _ := fixtureCluster(1)
	for _, c := range []struct {
		health []nodes.Health
		waited bool
		want   string
	}{
		{oneDown, false, "start n3"},
		{oneDown, true, "start n3"},
		{starting, false, "unibusctl cluster wait"},
		{starting, true, troubleshootingCommand},
	} {
		if got := nextStep(a, c.health, c.waited); !strings.HasPrefix(got, c.want) {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
	steps := nextSteps(a, nodes.Verdict{Problems: []nodes.Problem{{Next: "unibusctl cluster status"}}}, oneDown)
	if slices.Contains(steps, "unibusctl cluster status") {
		t.Errorf("cluster status proposes itself: %q", steps)
	}
}

// A node that answers, but no longer reports to the others, shows no free space: its disk may have filled since.
func TestDiskFreeOfASilentNode(t *testing.T) {
	for status, want := range map[bus.NodeStatus]string{bus.NodeServing: "2.0 GiB", bus.NodeUnresponsive: ""} {
		n := nodes.NodeVerdict{State: nodes.NotReady, Report: &bus.ClusterNode{Status: status, Space: bus.NodeSpace{Free: 2 << 30}}}
		if got := diskFree(n); got != want {
			t.Errorf("%s: %q, want %q", status, got, want)
		}
	}
}
