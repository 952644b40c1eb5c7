package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/doctor"
	"unibus.internal/cli/unibusctl/join"
	"unibus.internal/cli/unibusctl/messaging"
	"unibus.internal/cli/unibusctl/nodes"
	"unibus.internal/cli/unibusctl/term"
)

var viewNow = time.Date(2027, 1, 31, 12, 0, 0, 0, time.UTC)

const viewDay = 24 * time.Hour

func viewTime(d time.Duration) *time.Time { return new(viewNow.Add(d)) }

func viewKey(handle string) string {
	return "U" + strings.Repeat(strings.ToUpper(handle)+"7", 55)[:55]
}

func viewUser(handle string, role bus.Role, status bus.Status) bus.UserInfo {
	return bus.UserInfo{Handle: bus.Handle(handle), NKey: viewKey(handle), Role: role, Status: status, CreatedAt: *viewTime(-40 * viewDay)}
}

// terminalApp returns an app whose stdout and stderr are one window of 80 columns.
func terminalApp() (a *app, screen *bytes.Buffer) {
	a, screen, _ = testApp()
	a.Out, a.Err, a.Now = term.Window(screen, 80), term.Window(screen, 80), func() time.Time { return viewNow }
	return a, screen
}

// viewCluster returns what three nodes answer when the last ones are down. Without a quorum none reports on the others.
func viewCluster(down int) (health []nodes.Health, known *bus.Cluster) {
	known = &bus.Cluster{Node: "n1"}
	for i := range 3 {
		name := fmt.Sprintf("n%d", i+1)
		url := "https://" + name + ".example.org:8470"
		h := nodes.Health{URL: url, Node: name, Status: "ok", Version: "v1.4.0", Ready: true, Reached: true, Until: viewTime(300 * viewDay)}
		report := bus.ClusterNode{
			Node: name, Status: bus.NodeServes, AheadMS: int64(i), Leads: 3, Replicas: 9, Messages: []int64{120},
			Space: bus.NodeSpace{Used: 12 << 20, Reserved: 6 << 30, Limit: 16 << 30, Free: 70 << 30},
		}
		switch {
		case i >= 3-down:
			h = nodes.Health{URL: url, Status: "unreachable", Error: `Get "` + url + `/healthz": dial tcp: connect: connection refused`}
			report.Status, report.Why = bus.NodeSilent, "it does not report"
		case down >= 2:
			h.Status, h.Ready, h.Error = "unavailable", false, "no lease: no answer from the stream: no leader"
		}
		health, known.Nodes = append(health, h), append(known.Nodes, report)
	}
	if down >= 2 {
		return health, nil
	}
	nodes.NameSilent(health, known.Nodes)
	return health, known
}

func viewDoctor(down int) (r doctor.Report) {
	r.Nodes, r.Skipped = 3, []string{"the state of the server of n1: give --sys-seed", "the state of the server of n2: give --sys-seed"}
	for i := range 3 {
		for _, name := range []string{"cert.api", "membership", "nats.tls"} {
			c := doctor.Check{Node: fmt.Sprintf("n%d", i+1), Name: name}
			if i >= 3-down {
				c.Node, c.Status, c.Found, c.Hint = c.Node+".example.org:4250", term.Critical, "does not answer: connection refused", "systemctl status unibus-nats"
			}
			r.Checks = append(r.Checks, c)
		}
	}
	for _, name := range []string{"KV_UNIBUS_handles", "KV_UNIBUS_users"} {
		r.Checks = append(r.Checks, doctor.Check{
			Node: "cluster", Name: "bucket " + name, Status: []term.Severity{term.OK, term.Warning, term.Critical}[down],
			Found: []string{"", "R2, leader n2, followers current 1/2", "no leader"}[down], Hint: "nats --context unibus-ops stream info " + name,
		})
	}
	return r
}

func viewChange(what string, down int) bus.Change {
	up := 3 - down
	return bus.Change{What: what, Revision: 187, Holders: 2 * up, Callouts: fmt.Sprintf("%d/%d", up, up), ElapsedMS: 7, Verified: true}
}

// screens are the most used outputs, by the command line that shows them.
func screens() map[string]func(a *app) error {
	bob, ann := viewUser("bob", bus.Member, bus.Active), viewUser("ann", bus.Admin, bus.Active)
	bob.ExpiresAt = viewTime(30 * viewDay)
	detail := bus.UserDetail{
		UserInfo: bob, Rooms: []bus.RoomGrant{{Room: "alerts", Role: bus.Reader}, {Room: "ops", Role: bus.Writer}},
		Invitations: []bus.RoomInvitation{{Room: "vault", Role: bus.Writer, Handle: "ann"}},
	}
	members := []bus.MemberInfo{
		{Handle: "ann", Role: bus.Owner, Status: bus.Present, UserStatus: bus.Active, AddedAt: *viewTime(-40 * viewDay)},
		{Handle: "bob", Role: bus.Writer, Status: bus.Present, UserStatus: bus.Active, AddedAt: *viewTime(-time.Hour), ExpiresAt: viewTime(7 * time.Hour), Afterwards: bus.Reader},
		{Handle: "cat", Role: bus.Reader, Status: bus.Invited, UserStatus: bus.Active, AddedAt: *viewTime(-time.Minute)},
	}
	alerts := bus.RoomInfo{
		Room: "alerts", Status: bus.RoomActive, Durable: true, Members: 2, CreatedAt: *viewTime(-40 * viewDay),
		Description: "what Alertmanager reports about the machines in both data centres, day and night",
		Retention:   &bus.Retention{MaxBytes: 32 << 20, MaxAgeSeconds: 30 * 24 * 3600},
	}
	revoked := viewChange("revoked bob", 0)
	revoked.Closed, revoked.Servers = 2, "3/3"
	change := func(c bus.Change) func(*app) error { return func(a *app) error { return printChange(a, c) } }
	all := map[string]func(a *app) error{
		"--help":             func(a *app) error { return a.Run(context.Background(), a.root(), []string{"--help"}, nil) },
		"room --help":        func(a *app) error { return a.Run(context.Background(), a.root(), []string{"room", "--help"}, nil) },
		"user revoke":        change(revoked),
		"user revoke -v":     func(a *app) error { a.Verbose = true; return printChange(a, revoked) },
		"room add":           change(viewChange("bob is writer of room ops", 0)),
		"room add, one down": change(viewChange("bob is writer of room ops", 1)),
		"room create":        change(viewChange(describeNewRoom(bus.NewRoom{Room: "ops"}), 0)),
		"user revoke, one down": func(*app) error {
			c := viewChange("revoked bob", 1)
			c.Verified, c.Unproven, c.Servers = false, []string{"n3"}, "2/3"
			return proofOf(c, "repeat unibusctl user revoke to prove it")
		},
		"pub": func(a *app) error { return a.Line("%s", messaging.Receipt("alerts", 42)) },
		"pub, two down": func(*app) error {
			health, _ := viewCluster(2)
			return quorumError(health)
		},
		"history": func(a *app) error {
			return errors.Join(a.Message(messaging.Heading(viewNow, 41, "ann", "text"), "deploy begins"),
				a.Message(messaging.Heading(viewNow, 42, "backup (hook)", "alert"), "the nightly backup of db1 has failed: no space left on device"))
		},
		"join": func(a *app) error { return showJoined(a, join.Result{User: detail}) },
		"whoami": func(a *app) error {
			return printUser(a, detail, &bus.Budget{Rooms: bus.Share{Used: 2, Limit: 500}, Changes: bus.Share{Used: 9, Limit: 5000}, Reserved: bus.Share{Limit: 512 << 20}, Stored: bus.Share{Limit: 2 << 30}})
		},
		"user list": func(a *app) error {
			return showUsers(a, []bus.UserInfo{ann, bob, viewUser("contractor", bus.Member, bus.Suspended)})
		},
		"room list": func(a *app) error {
			return showRooms(a, []bus.RoomInfo{alerts, {Room: "ops", Status: bus.RoomActive, Members: 12}, {Room: "vault", Status: bus.RoomActive, Durable: true, Encrypted: true, Members: 3}})
		},
		"room show":    func(a *app) error { return showRoom(a, bus.RoomDetail{RoomInfo: alerts, Members: members[:2]}) },
		"room members": func(a *app) error { return showMembers(a, members) },
		"room files": func(a *app) error {
			return showFiles(a, []bus.BlobInfo{{Name: "runbook.pdf", Size: 3 << 19, CreatedAt: *viewTime(-36 * time.Hour), CreatedBy: ann.NKey}}, nil)
		},
		"room requests": func(a *app) error {
			return showRequests(a, []bus.AccessRequestInfo{{Room: "ops", Handle: "bob", Role: bus.Writer, Seconds: 7200, At: *viewTime(-90 * time.Second), Why: "restore db1"}})
		},
		"room forwarders": func(a *app) error {
			return printForwards(a, []bus.ForwardInfo{
				{Forward: bus.Forward{Room: "alerts", Name: "chat", Next: 43, Holder: "n1/9f86d081"}, Handle: "ann", Is: bus.ForwardWorks},
				{Forward: bus.Forward{Room: "alerts", Name: "mail", Next: 17}, Handle: "ann", Is: bus.ForwardUnheld, Seen: *viewTime(-time.Hour)},
			})
		},
		"invite list": func(a *app) error {
			return showInvites(a, []bus.InviteInfo{
				{ID: "9f86d081884c7d65", Status: bus.InviteOpen, Role: bus.Member, Handle: "cat", ExpiresAt: *viewTime(viewDay), Rooms: []bus.InvitedRoom{{Room: "ops", Role: bus.Writer}}},
				{ID: "60303ae22b998861", Status: bus.InviteUsed, Role: bus.Member, UsedBy: &bob.SignPub},
			}, map[bus.UserKey]bus.Handle{bob.SignPub: "bob"})
		},
		"hook list": func(a *app) error {
			return showHooks(a, []bus.HookInfo{
				{Room: "alerts", Name: "backup", Topic: "backup", Secrets: []bus.HookSecretInfo{{Handle: "ann"}}},
				{Room: "alerts", Name: "tickets", Reads: true, ExpiresAt: viewTime(-viewDay)},
			})
		},
		"conn list": func(a *app) error {
			return printConnections(a, bus.ConnectionList{Connections: []bus.ConnectionInfo{
				{Handle: "bob", Server: "n2", CID: 77, Since: *viewTime(-3 * time.Hour), Address: "192.0.2.17:51234", Name: "unibusctl", Lang: "go", Version: "1.56.0"},
			}})
		},
		"audit list": func(a *app) error {
			record := func(kind bus.AuditKind, request, action, result, detail string) bus.AuditRecord {
				return bus.AuditRecord{AuditEntry: bus.AuditEntry{At: viewNow, Kind: kind, Request: request, Action: action, Result: result, Actor: "ann", User: "bob", Detail: detail}}
			}
			return showAudit(a, []bus.AuditRecord{
				record(bus.AuditAttempt, "1", "user.suspend", "", ""), record(bus.AuditOutcome, "1", "user.suspend", "ok", ""),
				record(bus.AuditConnect, "", "connect", "deny", "suspended"), record(bus.AuditAttempt, "2", "user.revoke", "", ""),
			}, func(name string) string { return name })
		},
		"profile list": func(a *app) error {
			return showProfiles(a, []client.Profile{{Name: "ann", APIURLs: []string{"https://n1:8470", "https://n2:8470"}}, {Name: "test", APIURLs: []string{"https://test:8470"}}}, "ann")
		},
		"status -v": func(a *app) error {
			a.Verbose = true
			health, known := viewCluster(0)
			return showClusterStatus(a, health, known, nil)
		},
		"status, a warning": func(a *app) error {
			health, known := viewCluster(0)
			known.Nodes[1].Warnings = []bus.NodeFault{{What: "its replica of ROOM_ops differs from the others", Next: "unibusctl cluster refill n2"}}
			return showClusterStatus(a, health, known, nil)
		},
	}
	for down, state := range []string{"", ", one down", ", two down", ", all down"} {
		all["status"+state] = func(a *app) error {
			health, known := viewCluster(down)
			return showClusterStatus(a, health, known, nil)
		}
		if down < 3 {
			all["doctor"+state] = func(a *app) error {
				return showDoctor(a, viewDoctor(down), 900*time.Millisecond, map[string]string{"n3.example.org:4250": "n3", "n2.example.org:4250": "n2"})
			}
		}
	}
	return all
}

// What a terminal of 80 columns shows is in testdata/terminal. UNIBUS_UPDATE=1 writes these files anew.
func TestTerminalScreens(t *testing.T) {
	for name, show := range screens() {
		t.Run(name, func(t *testing.T) {
			a, screen := terminalApp()
			code := a.Report(show(a))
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
				t.Errorf("got\n%s\nwant\n%s\n%v; if the change is intended: UNIBUS_UPDATE=1 go test -run TestTerminalScreens", got, want, err)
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
	starting, _ := viewCluster(0)
	starting[2].Ready = false
	oneDown, _ := viewCluster(1)
	for _, c := range []struct {
		health []nodes.Health
		waited bool
		want   string
	}{{oneDown, false, "start n3"}, {oneDown, true, "start n3"}, {starting, false, "unibusctl cluster wait"}, {starting, true, troubleshooting}} {
		if got := nextStep(c.health, c.waited); !strings.HasPrefix(got, c.want) {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}
