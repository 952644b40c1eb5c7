package roomcmd

import (
	"errors"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
)

func fixtureQueues() []client.QueueInfo {
	idle := client.QueueInfo{
		Room: "builds", Name: "mail", Topics: []string{"mail", "mail.>"}, MaxDeliver: 5, AckWaitSeconds: 30, MaxAckPending: 1000,
	}
	behind := idle
	behind.Name = "resize"
	behind.Topics = []string{"image.*"}
	behind.Waiting = 1200
	behind.OldestAt = cmdtest.Time(-95 * time.Minute)
	behind.InProgress = 4
	behind.DeadLetters = 2
	behind.LostJobs = 17
	behind.LostAt = cmdtest.Time(-5 * time.Minute)
	return []client.QueueInfo{idle, behind}
}

// The most used outputs, by the command line that shows them.
func TestTerminalScreens(t *testing.T) {
	ann := cmdtest.User("ann", bus.Admin, bus.Active)
	members := []bus.MemberInfo{
		{Handle: "ann", Role: bus.Owner, Status: bus.Present, UserStatus: bus.Active, AddedAt: *cmdtest.Time(-40 * cmdtest.Day)},
		{Handle: "bob", Role: bus.Writer, Status: bus.Present, UserStatus: bus.Active, AddedAt: *cmdtest.Time(-time.Hour), ExpiresAt: cmdtest.Time(7 * time.Hour), Afterwards: bus.Reader},
		{Handle: "cat", Role: bus.Reader, Status: bus.Invited, UserStatus: bus.Active, AddedAt: *cmdtest.Time(-time.Minute)},
	}
	alerts := bus.RoomInfo{
		Room: "alerts", Status: bus.RoomActive, Durable: true, Members: 2, CreatedAt: *cmdtest.Time(-40 * cmdtest.Day),
		Description: "what Alertmanager reports about the machines in both data centres, day and night",
		Retention:   &bus.Retention{MaxBytes: 32 << 20, MaxAgeSeconds: 30 * 24 * 3600},
	}
	change := func(c bus.Change) func(*cmdutil.App) error {
		return func(a *cmdutil.App) error { return cmdutil.PrintChange(a, c) }
	}
	all := map[string]func(a *cmdutil.App) error{
		"room add":           change(cmdtest.Change("bob is now writer in room ops", 0)),
		"room add, one down": change(cmdtest.Change("bob is now writer in room ops", 1)),
		"room create":        change(cmdtest.Change(cmdutil.DescribeNewRoom(bus.NewRoom{Room: "ops"}), 0)),
		"pub":                func(a *cmdutil.App) error { return a.Printf("%s", messaging.Receipt("alerts", 42)) },
		"history": func(a *cmdutil.App) error {
			return errors.Join(a.PrintMessage(messaging.Heading(cmdtest.Now, 41, "ann", "text"), "deploy begins"),
				a.PrintMessage(messaging.Heading(cmdtest.Now, 42, "backup (hook)", "alert"),
					"the nightly backup of db1 has failed: no space left on device"))
		},
		"room list": func(a *cmdutil.App) error {
			return showRooms(a, []bus.RoomInfo{
				alerts,
				{Room: "ops", Status: bus.RoomActive, Members: 12},
				{Room: "vault", Status: bus.RoomActive, Durable: true, Encrypted: true, Members: 3},
			})
		},
		"room show":    func(a *cmdutil.App) error { return showRoom(a, bus.RoomDetail{RoomInfo: alerts, Members: members[:2]}) },
		"room members": func(a *cmdutil.App) error { return showMembers(a, "alerts", members, memberPresence{}) },
		"room members with presence": func(a *cmdutil.App) error {
			all, p := fixtureFleet()
			return showMembers(a, "fleet", all, p)
		},
		"room members --machines": func(a *cmdutil.App) error {
			all, p := fixtureFleet()
			return showMembers(a, "fleet", all[:4], p)
		},
		"room files": func(a *cmdutil.App) error {
			return showFiles(a, []bus.BlobInfo{{
				Name: "runbook.pdf", Size: 3 << 19,
				CreatedAt: *cmdtest.Time(-36 * time.Hour), CreatedBy: ann.NKey,
			}}, nil)
		},
		"room requests": func(a *cmdutil.App) error {
			return showRequests(a,
				[]bus.AccessRequestInfo{{
					Room: "ops", Handle: "bob", Role: bus.Writer, Seconds: 7200,
					At: *cmdtest.Time(-90 * time.Second), Why: "restore db1",
				}})
		},
		"room forwarders": func(a *cmdutil.App) error {
			return printForwarders(a, []bus.ForwardInfo{
				{Room: "alerts", Name: "chat", Next: 43, Holder: "n1/9f86d081", Handle: "ann", Is: bus.ForwarderActive},
				{Room: "alerts", Name: "mail", Next: 17, Handle: "ann", Is: bus.ForwarderNoWorker, Seen: *cmdtest.Time(-time.Hour)},
			})
		},
		"queue create": func(a *cmdutil.App) error { return printCreatedQueue(a, fixtureQueues()[0], false) },
		"queue list":   func(a *cmdutil.App) error { return printQueues(a, fixtureQueues()) },
		"queue info":   func(a *cmdutil.App) error { return printQueue(a, fixtureQueues()[1]) },
		"queue jobs": func(a *cmdutil.App) error {
			status := bus.QueueStatus{Room: "builds", Name: "resize", Paused: true, Waiting: 1, Running: 1}
			job := bus.JobInfo{Job: 17, Topic: "resize.large", Handle: "ann", Size: 1500, Time: *cmdtest.Time(-time.Hour)}
			return printJobs(a, bus.JobList{QueueStatus: status, Jobs: []bus.UnfinishedJob{{JobInfo: job, State: bus.JobRunning}}}, 1)
		},
		"queue dead": func(a *cmdutil.App) error {
			job := bus.JobInfo{Job: 17, Topic: "resize.large", Handle: "ann", Time: *cmdtest.Time(-time.Hour)}
			letter := bus.DeadLetter{JobInfo: job, Deliveries: 5, Reason: "terminated: exit status 1 in delivery 5, the last one"}
			return printDeadLetters(a, bus.DeadLetterList{Room: "builds", Queue: "resize", Total: 3, Next: 20, DeadLetters: []bus.DeadLetter{letter}})
		},
		"hook list": func(a *cmdutil.App) error {
			return showHooks(a, []bus.HookInfo{
				{Room: "alerts", Name: "backup", Topic: "backup", ExpectSeconds: 26 * 3600, Secrets: []bus.HookSecretInfo{{Handle: "ann"}}},
				{Room: "alerts", Name: "tickets", Reads: true, ExpiresAt: cmdtest.Time(-cmdtest.Day)},
			})
		},
		"alert list":    func(a *cmdutil.App) error { return printAlerts(a, fixtureAlertList(0)) },
		"alert list -v": func(a *cmdutil.App) error { a.Verbose = true; return printAlerts(a, fixtureAlertList(2)) },
		"alert ack":     showFixtureAck,
	}
	cmdtest.CheckScreens(t, all)
}
