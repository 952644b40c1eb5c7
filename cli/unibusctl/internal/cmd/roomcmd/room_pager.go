package roomcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	"rsc.io/qr"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
	"unibus.internal/cli/unibusctl/internal/rooms/forward"
	"unibus.internal/cli/unibusctl/internal/rooms/ntfy"
	"unibus.internal/cli/unibusctl/internal/rooms/pager"
)

// pageTimeout limits one run of the pager's command. The next page has to wait for that run.
const pageTimeout = 20 * time.Second

// pagerCommand holds the settings of room pager.
type pagerCommand struct {
	pager.Options
	server  *url.URL
	link    bus.Handle
	envFile string
}

// pagerSetting is a setting of `room pager` that can come from a flag or from a variable in the --env-file.
type pagerSetting struct {
	flag, variable, defaultValue, usage string
	parse                               cmdutil.ValueParser
}

// settings lists the pager's settings. Each entry has the flag's name, the variable's name, the default, the help text
// and the parser.
func (p *pagerCommand) settings() []pagerSetting {
	return []pagerSetting{
		{"ntfy", "NTFY", "", "page through the ntfy server at this `URL`", cmdutil.ParseInto(&p.server, ntfy.ParseURL)},
		{"exec", "COMMAND", "", "page through this shell `COMMAND`, which runs for each person", cmdutil.StringArg(&p.Forwarder.Command)},
		{"exec-timeout", "EXEC_TIMEOUT", "", execTimeoutUsage(pageTimeout), cmdutil.ParseInto(&p.Forwarder.Timeout, bus.ParseDuration)},
		{
			"exec-from", "EXEC_FROM", "1", "when also using --ntfy, run --exec only from escalation `STEP` onwards",
			cmdutil.ParseInto(&p.ExecFrom, minimumParser("--exec-from", 1)),
		},
		{
			"first", "FIRST", "", "page the members of these comma-separated `ROOMS` first, one room per escalation step",
			cmdutil.ParseInto(&p.First, parseRooms),
		},
		{"wait", "WAIT", "5m0s", "`TIME` until the next escalation step", cmdutil.ParseInto(&p.Wait, parseWait)},
		{
			"min-severity", "MIN_SEVERITY", alerts.DefaultThreshold.String(), "`info|warning|critical`: lowest severity that pages; others notify silently",
			cmdutil.ParseInto(&p.MinSeverity, alerts.ParseSeverity),
		},
		{
			"quota", "QUOTA", "250", "`NUMBER` of messages that ntfy accepts in a day; 0: no limit",
			cmdutil.ParseInto(&p.Quota, minimumParser("--quota", 0)),
		},
		{
			"ping", "PING", "", "request this external monitor's `URL` every minute while the pager is healthy",
			cmdutil.ParseInto(&p.Ping, pager.ParsePingURL),
		},
		{
			"state", "STATE", "", "`FILE` for saving confirmed phones and the member list; default: next to your key file",
			cmdutil.StringArg(&p.MemoryFile),
		},
	}
}

func roomPagerCommand(a *cmdutil.App) *cli.Command {
	p := &pagerCommand{}

	// With MayOverlap, a page's --exec command starts even while an earlier one, which couldn't be killed, is still
	// running.
	p.Forwarder = &forward.Forwarder{Console: &a.Console, Environ: cmdutil.CommandEnviron(), MayOverlap: true}

	// A pager reads its whole backlog before it acts, and pages only for the alerts that are still open. So it can safely
	// begin at the start, whereas refusing to run without --from would page nobody.
	flags := append(forwarderFlags(a, &p.ForwarderOptions, "call", "start"),
		&cli.StringFlag{
			Name: "link", Usage: "print the subscription link for the phone of `USER`, send it a confirmation request, and exit",
			Action: cmdutil.ParseInto(&p.link, bus.ParseHandle),
		},
		&cli.StringFlag{
			Name: "env-file", TakesFile: true, Destination: &p.envFile,
			Usage: "read flags, ROOM and secrets from NAME=VALUE lines in `FILE`; use - for stdin",
		})
	for _, s := range p.settings() {
		flags = append(flags, &cli.StringFlag{
			Name: s.flag, Value: s.defaultValue, Usage: s.usage, TakesFile: strings.HasPrefix(s.usage, "`FILE`"),
		})
	}

	return &cli.Command{
		Name: "pager", ArgsUsage: "[ROOM]", Usage: "run the pager: page people until an alert is acknowledged",
		Description: "Watches ROOM for alerts and pages people in steps until someone acknowledges. It starts with the members " +
			"of any rooms in --first. Next come the people on call, meaning temporary members of ROOM (added with --expires). " +
			"Finally, it pages all the room's writers. If a room in --first has temporary members, the first step pages only those " +
			"members instead of the whole room.\n\n" +
			"To send push notifications, use --ntfy. Put the ntfy credentials in the --env-file, as NTFY_TOKEN, or NTFY_USER and " +
			"NTFY_PASSWORD.\n\n" +
			"To page through your own command, use --exec. It gets the text on stdin, and UNIBUS_TO, UNIBUS_OPEN and UNIBUS_RINGS in " +
			"its environment. For details, run `unibusctl help pager`.\n\n" +
			"For failover, run the same command as the same user on two hosts. Only one is active at a time.\n\n" +
			"   unibusctl room pager alerts --ntfy https://ntfy.example.org --link ann\n" +
			"   unibusctl room pager alerts --ntfy https://ntfy.example.org",
		Flags:  flags,
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&p.Room, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			if err := p.configure(a, c); err != nil {
				return err
			}
			return p.run(c.Context, a)
		},
	}
}

// configure reads and validates the settings of the pager, which forwards a room's alerts to an ntfy server or to a
// command. Each setting comes from the first of these that has it:
//   - its flag;
//   - its variable in the --env-file;
//   - its variable in the environment, but only if there is an --env-file (a systemd unit keeps its defaults there);
//   - its default.
func (p *pagerCommand) configure(a *cmdutil.App, c *cli.Context) error {
	file, err := readPagerFile(a, p.envFile)
	if err != nil {
		return err
	}

	getVariable := func(name string) string { return p.lookUpVariable(a, file, name) }
	for _, spec := range p.settings() {
		if err := parsePagerSetting(c, spec, file, getVariable(spec.variable)); err != nil {
			return err
		}
	}
	if p.Room == "" && getVariable("ROOM") != "" {
		if p.Room, err = bus.ParseRoomID(getVariable("ROOM")); err != nil {
			return file.invalidValueError("ROOM", err)
		}
	}

	p.warnUnknownVariables(a, file) // first, because a misspelled name may cause one of the errors below

	if err := p.checkCombination(); err != nil {
		return err
	}
	if err := p.setNtfyLogin(a, c, getVariable); err != nil {
		return err
	}

	// Pass the file's variables to the --exec command, which may need secrets of its own.
	for _, name := range slices.Sorted(maps.Keys(file)) {
		p.Forwarder.Environ = append(p.Forwarder.Environ, name+"="+file[name].Value)
	}
	return nil
}

// lookUpVariable returns a variable from file, the contents of the --env-file, or else from the environment. Without an
// --env-file, it always returns "".
func (p *pagerCommand) lookUpVariable(a *cmdutil.App, file pagerFile, name string) string {
	if p.envFile == "" {
		return ""
	}
	if line, isInFile := file[name]; isInFile {
		return line.Value
	}
	return strings.TrimRight(a.Getenv(name), "\r\n") // a Kubernetes Secret keeps the line feed of its file
}

// parsePagerSetting parses one setting from its flag, or else from variableValue, or else from its default. If a bad
// value came from a variable, the error names that variable.
func parsePagerSetting(c *cli.Context, spec pagerSetting, file pagerFile, variableValue string) error {
	if !c.IsSet(spec.flag) && variableValue != "" {
		if err := spec.parse(c, variableValue); err != nil {
			return file.invalidValueError(spec.variable, err)
		}
		return nil
	}

	value := cmp.Or(c.String(spec.flag), spec.defaultValue)
	if value == "" {
		return nil
	}
	return spec.parse(c, value)
}

// checkCombination returns an error if a setting is missing, or needs another one that isn't set.
func (p *pagerCommand) checkCombination() error {
	switch {
	case p.Room == "":
		return clierr.Usagef("ROOM is missing")
	case p.server == nil && p.Forwarder.Command == "":
		return clierr.Usagef("the pager needs --ntfy URL, --exec COMMAND or both")
	case p.server == nil && p.link != "":
		return clierr.Usagef("--link needs --ntfy URL")
	case p.ExecFrom > 1 && (p.server == nil || p.Forwarder.Command == ""):
		return clierr.Usagef("--exec-from needs both --ntfy URL and --exec COMMAND")
	}
	return nil
}

// setNtfyLogin puts the login from the NTFY_ variables into the URL of the ntfy server, if the pager uses one.
func (p *pagerCommand) setNtfyLogin(a *cmdutil.App, c *cli.Context, getVariable func(name string) string) error {
	user := getVariable("NTFY_USER")
	password := getVariable("NTFY_PASSWORD")
	token := getVariable("NTFY_TOKEN")

	isHalfLogin := (user == "") != (password == "")
	hasTwoLogins := token != "" && user != ""
	switch {
	case isHalfLogin, hasTwoLogins:
		return clierr.Usagef("to log in to ntfy, set either NTFY_TOKEN, or NTFY_USER and NTFY_PASSWORD")
	case p.server == nil: // ntfy isn't used, so it needs no login
	case token != "" || user != "":
		// ntfy takes a token as the password of an empty username.
		p.server.User = url.UserPassword(user, cmp.Or(token, password))
	case p.server.User != nil && c.String("ntfy") != "": // the URL on the command line contains credentials
		a.Infof("WARNING: all users of this machine can read the password in --ntfy: set NTFY_USER and NTFY_PASSWORD in the --env-file instead")
	}
	return nil
}

func parseWait(s string) (time.Duration, error) {
	wait, err := time.ParseDuration(s)
	if err != nil || wait < 10*time.Second {
		return 0, clierr.Usagef("--wait must be 10s or more, such as 5m")
	}
	return wait, nil
}

// minimumParser returns a parser that accepts integers greater than or equal to minimum.
func minimumParser(flag string, minimum int) func(string) (int, error) {
	return func(s string) (int, error) {
		n, err := strconv.Atoi(s)
		if err != nil || n < minimum {
			return 0, clierr.Usagef("%s must be a whole number, %d or more", flag, minimum)
		}
		return n, nil
	}
}

func parseRooms(s string) (rooms []bus.RoomID, err error) {
	for name := range strings.SplitSeq(s, ",") {
		room, err := bus.ParseRoomID(strings.TrimSpace(name))
		if err != nil {
			return nil, err
		}
		rooms = append(rooms, room)
	}
	return rooms, nil
}

// run starts the pager, or with --link only prints a user's subscription link.
func (p *pagerCommand) run(ctx context.Context, a *cmdutil.App) error {
	if err := initWorker(a, &p.ForwarderOptions, pageTimeout); err != nil {
		return err
	}
	return cmdutil.WithMemberClient(a, "the pager runs as a member", func(m cmdutil.MemberClient) error {
		if p.server != nil {
			// Derive the secret for the ntfy topics from the pager's key. Ed25519 signatures are deterministic, so
			// every pager process gets the same secret.
			secret, err := m.Id.Sign([]byte("unibus/v1/ntfy\x00"))
			if err != nil {
				return err
			}
			p.Ntfy = &ntfy.Server{URL: p.server, Secret: secret}
		}

		if p.link != "" {
			return printNtfyLink(ctx, a, m, p.Options, p.link)
		}

		if p.MemoryFile == "" && a.UsesCredentialKey() {
			return clierr.Usagef("when the pager logs in with a credential, you must set --state FILE. The pager uses that file to " +
				"remember which users have a working phone")
		}

		// By default, the pager saves its state beside the user's key file.
		p.MemoryFile = cmp.Or(p.MemoryFile, fmt.Sprintf("%s.pager.%s.%s", a.Settings.Identity, p.Room, p.Name))
		return pager.Run(ctx, cmdutil.NewMessagingSession(a, m, dialog.Program), p.Options)
	})
}

// printNtfyLink prints the link and QR code with which a user's phone subscribes to pages, and sends the user a request
// to confirm the phone. It fails if the user can't be paged.
func printNtfyLink(ctx context.Context, a *cmdutil.App, m cmdutil.MemberClient, opts pager.Options, username bus.Handle) error {
	ctx, cancel := a.WithTimeout(ctx, dialog.ReadTimeout)
	defer cancel()

	members, err := m.API.Members(ctx, opts.Room, false /* include former members */)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(members, func(m bus.MemberInfo) bool { return m.Handle == username && m.Role.MayPublish() }) {
		return bus.E(bus.NotFound, "user %s may not write in room %s, and only members with write access are paged", username, opts.Room).
			WithHint("unibusctl room add %s %s %s", opts.Room, username,
				cmdutil.MemberFlags(bus.Writer, cmdutil.FindMember(members, string(username)).ExpiresAt, nil /* topics */))
	}
	if slices.ContainsFunc(members, func(m bus.MemberInfo) bool { return m.Handle == username && m.Kind().IsMachine() }) {
		return bus.E(bus.Conflict, "%s is a machine user, and only people can be paged", username).WithHint("unibusctl user set %s --machine=false", username)
	}

	if err := pager.RequestConfirmation(ctx, opts.Ntfy, opts.Room, username, a.Now()); err != nil {
		a.WarnAlways("couldn't send the confirmation request to the phone: %v", err)
	}

	appLink, browserURL := opts.Ntfy.SubscribeLinks(username)
	if a.JSON {
		return a.Print(map[string]any{"user": username, "link": appLink, "page": browserURL}, nil)
	}

	qrCode, err := qr.Encode(appLink, qr.L)
	if err != nil {
		return bus.E(bus.Internal, "cannot draw the QR code of the link: %w", err)
	}
	a.Infof("Share this link only with %s. On Android, scan the code or open the link. On an iPhone, open the ntfy app, select this "+
		"server, and subscribe to the topic at the end of the link. Then press Confirm in the app.", username)
	return errors.Join(a.Printf("%s", appLink), a.Printf("%s", browserURL), a.PrintText(renderQRCode(qrCode)))
}

// renderQRCode renders a QR code with block characters for a dark terminal, two rows per line.
func renderQRCode(picture *qr.Code) string {
	const margin = 2
	var out strings.Builder
	for y := -margin; y < picture.Size+margin; y += 2 {
		for x := -margin; x < picture.Size+margin; x++ {
			// Choose the character by whether the upper and lower pixels are black. Blocks appear light, so they draw
			// the white pixels.
			out.WriteString(map[[2]bool]string{
				{true, true}: " ", {true, false}: "▄", {false, true}: "▀",
				{false, false}: "█",
			}[[2]bool{picture.Black(x, y), picture.Black(x, y+1)}])
		}
		out.WriteByte('\n')
	}
	return out.String()
}
