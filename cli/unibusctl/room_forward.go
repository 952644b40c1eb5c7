package main

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"
	"rsc.io/qr"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/forward"
	"unibus.internal/cli/unibusctl/messaging"
	"unibus.internal/cli/unibusctl/ntfy"
	"unibus.internal/cli/unibusctl/term"
)

// sharedFlags are those of the commands that several machines run at once.
func sharedFlags(a *app, s *messaging.ForwarderOptions, name string) []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "name", Value: name, Usage: "`NAME` of the cursor, if you run several for one room", Action: into(&s.Name, bus.ParseHookName)},
		&cli.StringFlag{Name: "from", Value: "now", Usage: fromUsage + "; only on the first run", Action: into(&s.From, a.parseFrom)},
	}
}

// newShared gives this process a name that no other has.
func newShared(a *app, s *messaging.ForwarderOptions, within time.Duration) error {
	var random [4]byte
	if _, err := io.ReadFull(a.rand, random[:]); err != nil {
		return bus.E(bus.Internal, "randomness: %w", err)
	}
	machine, _ := os.Hostname()
	s.WorkerID = bus.Beginning(cmp.Or(machine, "unknown"), 80) + "/" + hex.EncodeToString(random[:])
	s.Forwarder.Timeout = cmp.Or(a.Timeout, within)
	return nil
}

func roomForwardCommand(a *app) *cli.Command {
	s := messaging.ForwarderOptions{Forwarder: &forward.Forwarder{Console: &a.Console, Environ: os.Environ()}}
	return &cli.Command{
		Name: "forward", ArgsUsage: "ROOM", Usage: "run a forwarder: pipe each message to a command",
		Description: "For failover, run the same line with the same identity on two machines: one works, and the other takes over when it\n" +
			"stops. The cursor is stored in the cluster. The command gets each message at least once, as with\n" +
			"room sub --exec.\n\n" +
			"   unibusctl room forward ops --exec 'curl -fsS --data-binary @- https://ntfy.example.org/ops'",
		Flags: append(sharedFlags(a, &s, "forward"), topicFlag(&s.Topic),
			&cli.StringFlag{Name: "exec", Required: true, Usage: "shell `COMMAND` that gets each message, retried until it succeeds", Destination: &s.Forwarder.Command},
			&cli.StringFlag{Name: "state", TakesFile: true, Usage: "`FILE` of room sub --state: a new forwarder continues from its cursor", Destination: &s.Forwarder.CursorFile}),
		Before: parseArgs(into(&s.Room, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			if err := newShared(a, &s, commandWithin); err != nil {
				return err
			}
			return talks(a, func(t *messaging.Session) error { return t.RunForwarder(c.Context, s) })
		},
	}
}

func roomForwardsCommand(a *app) *cli.Command {
	var room bus.RoomID
	var remove bus.HookName
	return &cli.Command{
		Name: "forwarders", ArgsUsage: "[ROOM]", Usage: "list forwarders, with their status and cursor",
		Description: "Exit code 1 if one is stalled, 2 if one has no active worker.\n\n   unibusctl room forwarders alerts\n   unibusctl room forwarders alerts --remove forward",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "remove", Usage: "delete your forwarder `NAME` in ROOM, and its cursor; stop its workers first", Action: orNone(into(&remove, bus.ParseHookName))},
		},
		Before: parseArgs(into(&room, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			if remove != "" && room == "" {
				return term.Usagef("--remove needs the ROOM")
			}
			return asMember(a, "forwarders belong to users", func(m member) error {
				ctx, cancel := a.Within(c.Context, term.ReadWithin)
				defer cancel()
				if remove != "" {
					return removeForward(ctx, m, room, remove)
				}
				all, err := m.api.Forwarders(ctx, room)
				if err != nil {
					return err
				}
				return printForwards(a, all)
			})
		},
	}
}

func removeForward(ctx context.Context, m member, room bus.RoomID, name bus.HookName) error {
	f, _, err := m.api.Forwarder(ctx, room, name)
	switch {
	case err != nil:
		return err
	case f.Revision == 0 || f.Ended:
		return bus.E(bus.NotFound, "you have no forwarder %s in room %s", name, room).WithHint("unibusctl room forwarders %s", room)
	case f.Is != bus.ForwardUnheld:
		return bus.E(bus.Conflict, "%s works on forwarder %s, and would recreate it: stop it there first", f.Holder, name)
	}
	f.Ended, f.Holder = true, ""
	_, _, err = m.api.UpdateForwarder(ctx, room, name, f.Forward, f.Revision)
	return err
}

func printForwards(a *app, all []bus.ForwardInfo) error {
	if a.Pretty() {
		return showForwarders(a, all)
	}
	stuck, unheld := 0, 0
	for _, f := range all {
		switch f.Is {
		case bus.ForwardStuck:
			stuck++
		case bus.ForwardUnheld:
			unheld++
		}
	}
	doc := map[string]any{"forwards": all}
	if !a.JSON && len(all) > 0 {
		if err := term.Rows(&a.Console, doc, all, table.Row{"room", "name", "user", "is", "since", "next", "machine", "why"}, func(f bus.ForwardInfo) table.Row {
			since := map[string]*time.Time{bus.ForwardWorks: &f.Since, bus.ForwardStuck: f.Stuck, bus.ForwardUnheld: &f.Seen}[f.Is]
			return table.Row{f.Room, f.Name, f.Handle, f.Is, term.Stamp(since), f.Next, f.Holder, f.Why}
		}); err != nil {
			return err
		}
	}
	switch {
	case unheld > 0:
		return a.Judge(doc, int(term.Critical), fmt.Sprintf("FORWARDS CRITICAL - no machine works on %d of %d", unheld, len(all)))
	case stuck > 0:
		return a.Judge(doc, int(term.Warning), fmt.Sprintf("FORWARDS WARNING - the target of %d of %d refuses", stuck, len(all)))
	}
	return a.Judge(doc, int(term.OK), fmt.Sprintf("FORWARDS OK - %d", len(all)))
}

func roomCallCommand(a *app) *cli.Command {
	c := messaging.PagerOptions{ForwarderOptions: messaging.ForwarderOptions{Forwarder: &forward.Forwarder{Console: &a.Console, Environ: os.Environ()}}}
	var server *url.URL
	var link bus.Handle
	return &cli.Command{
		Name: "pager", ArgsUsage: "ROOM", Usage: "run the pager: page people until an alert is acknowledged",
		Description: "Alerts are what the hooks of Alertmanager, Grafana, Uptime Kuma and GitHub report, and messages under the\n" +
			"topic alert. All writers of ROOM are paged or, if some are on an on-call shift (room add --expires), only those. For failover, run the\n" +
			"same line with the same identity on two machines: one works. --exec has the text on stdin, and UNIBUS_TO,\n" +
			"UNIBUS_OPEN and UNIBUS_RINGS in the environment.\n\n" +
			"   unibusctl room pager alerts --ntfy https://ntfy.example.org --link ann\n   unibusctl room pager alerts --ntfy https://ntfy.example.org",
		Flags: append(sharedFlags(a, &c.ForwarderOptions, "call"),
			&cli.StringFlag{Name: "ntfy", Usage: "page through the ntfy server at this `URL`", Action: orNone(into(&server, ntfy.ParseURL))},
			&cli.StringFlag{Name: "link", Usage: "only print the link that subscribes the phone of `USER`", Action: orNone(into(&link, bus.ParseHandle))},
			&cli.StringFlag{Name: "exec", Usage: "page through this shell `COMMAND`, which runs for each person", Destination: &c.Forwarder.Command},
			&cli.StringFlag{Name: "first", Usage: "escalation steps: page the members of these `ROOMS` first, one room after the other (a comma list)", Action: orNone(into(&c.Steps, parseRooms))},
			&cli.DurationFlag{Name: "wait", Value: 5 * time.Minute, Usage: "`TIME` until the next escalation step", Destination: &c.Wait}),
		Before: parseArgs(into(&c.Room, bus.ParseRoomID)),
		Action: func(ctx *cli.Context) error {
			switch {
			case (server == nil) == (c.Forwarder.Command == ""):
				return term.Usagef("it needs either --ntfy URL or --exec COMMAND")
			case link != "" && server == nil:
				return term.Usagef("--link needs --ntfy URL")
			case c.Wait < 10*time.Second:
				return term.Usagef("--wait is 10s or more")
			}
			c.Steps = append(c.Steps, c.Room)
			return runRoomCall(ctx.Context, a, c, server, link)
		},
	}
}

func parseRooms(s string) (rooms []bus.RoomID, err error) {
	for _, name := range strings.Split(s, ",") {
		room, err := bus.ParseRoomID(name)
		if err != nil {
			return nil, err
		}
		rooms = append(rooms, room)
	}
	return rooms, nil
}

func runRoomCall(ctx context.Context, a *app, c messaging.PagerOptions, server *url.URL, link bus.Handle) error {
	if err := newShared(a, &c.ForwarderOptions, 20*time.Second); err != nil {
		return err
	}
	return asMember(a, "the pager runs as a member", func(m member) error {
		if server != nil {
			secret, err := m.id.Sign([]byte("unibus/v1/ntfy\x00")) // Ed25519 signs a text in the same way on each machine
			if err != nil {
				return err
			}
			c.Ntfy = &ntfy.Server{URL: server, Secret: secret}
		}
		if link != "" {
			return printLink(ctx, a, m, c, link)
		}
		return newTalk(a, m, term.Program).RunPager(ctx, c)
	})
}

func printLink(ctx context.Context, a *app, m member, c messaging.PagerOptions, who bus.Handle) error {
	ctx, cancel := a.Within(ctx, term.ReadWithin)
	defer cancel()
	members, err := m.api.Members(ctx, c.Room, false)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(members, func(m bus.MemberInfo) bool { return m.Handle == who && m.Role.MayPublish() }) {
		return bus.E(bus.NotFound, "%s may not write in room %s, and is not paged", who, c.Room).WithHint("unibusctl room add %s %s --role writer", c.Room, who)
	}
	link, page := c.Ntfy.SubscribeLinks(who)
	if a.JSON {
		return a.Print(map[string]any{"user": who, "link": link, "page": page}, nil)
	}
	picture, err := qr.Encode(link, qr.L)
	if err != nil {
		return bus.E(bus.Internal, "the picture of the link: %w", err)
	}
	a.Say("Only %s may see this. On Android, scan it or open the link. On an iPhone, subscribe to the last part of the address, on this server:", who)
	return errors.Join(a.Line("%s", link), a.Line("%s", page), a.Text(blocks(picture)))
}

// blocks draws a picture on a dark terminal, two rows on a line.
func blocks(picture *qr.Code) string {
	const margin = 2
	var out strings.Builder
	for y := -margin; y < picture.Size+margin; y += 2 {
		for x := -margin; x < picture.Size+margin; x++ {
			out.WriteString(map[[2]bool]string{{true, true}: " ", {true, false}: "▄", {false, true}: "▀", {false, false}: "█"}[[2]bool{picture.Black(x, y), picture.Black(x, y+1)}])
		}
		out.WriteByte('\n')
	}
	return out.String()
}

func roomAckCommand(a *app) *cli.Command {
	var room bus.RoomID
	var which string
	return &cli.Command{
		Name: "ack", ArgsUsage: "ROOM [NUMBER]", Usage: "acknowledge an alert, which stops the paging",
		Description: "NUMBER is the sequence number of its message. Without it, all unacknowledged alerts are acknowledged.\n\n   unibusctl room ack alerts 4711",
		Before: parseArgs(into(&room, bus.ParseRoomID), into(&which, func(s string) (string, error) {
			if _, err := strconv.ParseUint(s, 10, 62); err != nil {
				return "", term.Usagef("NUMBER is the sequence of the message with the alert")
			}
			return s, nil
		})),
		Action: func(c *cli.Context) error {
			return talks(a, func(t *messaging.Session) error { return t.Ack(c.Context, room, which) })
		},
	}
}
