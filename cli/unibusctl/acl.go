package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/term"
	"unibus.internal/internal/wildcard"
)

func aclCommand(a *app) *cli.Command {
	return &cli.Command{
		Name: "acl", Usage: "show the NATS rights of a user, and where they come from",
		Subcommands: []*cli.Command{aclExplainCommand(a), aclCanICommand(a)},
	}
}

func aclExplainCommand(a *app) *cli.Command {
	var user string
	return &cli.Command{
		Name: "explain", ArgsUsage: "USER", Usage: "list the subjects that a user may use, and why",
		Description: "Lists the subjects in the credential that the user would get by connecting now.\n\n" +
			"   unibusctl acl explain alice",
		Before: parseArgs(parseInto(&user, parseUserName)),
		Action: func(c *cli.Context) error {
			x, err := readAccess(c.Context, a, user)
			if err != nil {
				return err
			}
			if !x.Admitted {
				a.Infof("%s is not admitted: %s", x.User.Handle, x.Reason)
			}
			if a.IsBrief() {
				return showAccess(a, x)
			}
			return a.Print(map[string]any{"access": x}, func(t table.Writer) {
				t.AppendHeader(table.Row{"may", "subject", "because of"})
				for _, r := range x.Publish {
					t.AppendRow(table.Row{"publish", r.Subject, ruleReason(r)})
				}
				for _, r := range x.Subscribe {
					t.AppendRow(table.Row{"subscribe", r.Subject, ruleReason(r)})
				}
				t.AppendRows(grantRules(x.Grants))
			})
		},
	}
}

// grantRules returns the rows of acl explain for a user's application accounts.
func grantRules(grants []bus.GrantInfo) (rows []table.Row) {
	for _, g := range grants {
		add := func(verb string, p bus.SubjectPatterns) {
			if len(p.Allow) == 0 && !slices.Contains(p.Deny, ">") {
				p.Allow = []string{">"}
			}
			for _, subject := range p.Allow {
				rows = append(rows, table.Row{verb, subject, grantReason(g)})
			}
			for _, subject := range p.Deny {
				rows = append(rows, table.Row{"not " + verb, subject, grantReason(g)})
			}
		}
		publish, subscribe := g.Permissions()
		add("publish", publish)
		add("subscribe", subscribe)
	}
	return rows
}

// grantReason is ruleReason for an application account.
func grantReason(g bus.GrantInfo) string {
	if g.Mode == bus.AccountPatterns { // the rows show them
		g.AccountRights = bus.AccountRights{Mode: "limited"}
	}
	return fmt.Sprintf("account %s: %s", g.Account, describeGrant(g))
}

func readAccess(ctx context.Context, a *app, user string) (bus.AccessInfo, error) {
	return queryBackend(ctx, a, func(ctx context.Context, b backend) (bus.AccessInfo, error) { return b.Access(ctx, user) })
}

func ruleReason(r bus.SubjectRule) string {
	if r.Room == "" {
		return "every user"
	}
	if r.Queue != "" {
		return fmt.Sprintf("%s of room %s, in queue group %s", r.Role, r.Room, r.Queue)
	}
	return fmt.Sprintf("%s of room %s", r.Role, r.Room)
}

type aclCanIOptions struct {
	user, verb, subject string
	topic               string // if it is set, subject is a room
	account             bus.AppAccount
}

// canIAnswer is the result of acl can-i.
type canIAnswer struct {
	Allowed bool             `json:"allowed"`
	Reason  string           `json:"reason"`
	Rule    *bus.SubjectRule `json:"rule"`
}

func aclCanICommand(a *app) *cli.Command {
	var o aclCanIOptions
	return &cli.Command{
		Name: "can-i", ArgsUsage: "USER publish|subscribe SUBJECT [TOPIC]", Usage: "check if a user may use a subject; exit code 0 yes, 1 no",
		Description: "A subject for subscribe may contain wildcards. The answer is yes only if every matching subject is\n" +
			"allowed. With TOPIC, SUBJECT is a room, as in the tests of an access file.\n\n" +
			"   unibusctl acl can-i alice subscribe 'room.ops.>'\n   unibusctl acl can-i web-1 publish fleet status.web-1.load",
		Flags: []cli.Flag{&cli.StringFlag{
			Name: "account", Usage: "in the application `ACCOUNT`; default: where the user's bare nkey leads",
			Action: parseInto(&o.account, bus.ParseAppAccount),
		}},
		Before: parseArgs(parseInto(&o.user, parseUserName), stringArg(&o.verb), stringArg(&o.subject), stringArg(&o.topic)),
		Action: func(c *cli.Context) error {
			if c.NArg() > 3 {
				return runACLCanIInRoom(c.Context, a, o)
			}
			return runACLCanI(c.Context, a, o)
		},
	}
}

func runACLCanI(ctx context.Context, a *app, o aclCanIOptions) error {
	if err := checkCanI(o.verb, o.subject); err != nil {
		return err
	}
	x, err := readAccess(ctx, a, o.user)
	if err != nil {
		return err
	}
	o.account = cmp.Or(o.account, x.User.DefaultAccount)
	if o.account != "" {
		return reportCanI(a, decideInAccount(x, o))
	}
	rules := x.Publish
	subject := mapPublishSubject(o.subject)
	if o.verb == "subscribe" {
		rules = x.Subscribe
		subject = o.subject
	}
	answer := canIAnswer{Reason: fmt.Sprintf("%s has no right to %s this", x.User.Handle, o.verb)}
	if len(x.Grants) > 0 {
		answer.Reason += " in rooms; --account asks about an account"
	}
	if !x.Admitted {
		answer.Reason = fmt.Sprintf("%s is not admitted: %s", x.User.Handle, x.Reason)
	}
	for _, r := range rules {
		if wildcard.Covers(r.Subject, subject) {
			answer.Allowed = true
			answer.Reason = ruleReason(r)
			answer.Rule = &r
			break
		}
	}
	if room, topic, ok := parseRequestSubject(o.subject); ok && answer.Allowed && o.verb == "publish" { // the gateway checks these
		if i := slices.IndexFunc(x.Rooms, func(g bus.RoomGrant) bool { return g.Room == room && !g.Topics.MayPublish(topic) }); i >= 0 {
			answer.Allowed = false
			answer.Rule = nil
			answer.Reason = fmt.Sprintf("%s is limited in room %s: %s", x.User.Handle, room, x.Rooms[i].Topics)
		}
	}
	if !answer.Allowed && x.Admitted {
		suggestOtherSubject(a, x, o)
	}
	return reportCanI(a, answer)
}

func checkCanI(verb, subject string) error {
	if verb != "publish" && verb != "subscribe" {
		return term.Usagef("%s is neither publish nor subscribe", term.Quote(verb))
	}
	if !isValidSubject(subject, verb == "subscribe") {
		return bus.E(bus.Invalid, "%s is not a valid subject to %s", term.Quote(subject), verb)
	}
	return nil
}

// suggestOtherSubject explains a no that comes from the form of the subject, and not from the user's rights.
func suggestOtherSubject(a *app, info bus.AccessInfo, o aclCanIOptions) {
	rest, isRoomSubject := strings.CutPrefix(o.subject, "room.")
	coversFeed := func(r bus.SubjectRule) bool { return wildcard.Covers(r.Subject, "feed."+rest) }
	switch {
	case o.verb == "subscribe" && isRoomSubject && slices.ContainsFunc(info.Subscribe, coversFeed):
		a.Infof("The stored messages of a durable room arrive under feed., and %s may subscribe to feed.%s", info.User.Handle, rest)
	case slices.ContainsFunc(info.Rooms, func(g bus.RoomGrant) bool { return string(g.Room) == o.subject }):
		a.Infof("%s is a room, and not a subject: add a topic", o.subject)
	}
}

// runACLCanIInRoom answers acl can-i for a topic of a room.
func runACLCanIInRoom(ctx context.Context, a *app, o aclCanIOptions) error {
	if o.account != "" {
		return term.Usagef("an application account has no topics: omit TOPIC")
	}
	if err := checkCanI(o.verb, o.topic); err != nil {
		return err
	}
	room, err := bus.ParseRoomID(o.subject)
	if err != nil {
		return err
	}
	x, err := readAccess(ctx, a, o.user)
	if err != nil {
		return err
	}
	return reportCanI(a, decideInRoom(x, o.verb, room, o.topic))
}

func decideInRoom(info bus.AccessInfo, verb string, room bus.RoomID, topic string) canIAnswer {
	i := slices.IndexFunc(info.Rooms, func(g bus.RoomGrant) bool { return g.Room == room })
	switch {
	case !info.Admitted:
		return canIAnswer{Reason: fmt.Sprintf("%s is not admitted: %s", info.User.Handle, info.Reason)}
	case i < 0:
		return canIAnswer{Reason: fmt.Sprintf("%s is not a member of room %s", info.User.Handle, room)}
	}
	g := info.Rooms[i]
	answer := canIAnswer{Allowed: g.Topics.MaySubscribe(topic), Reason: fmt.Sprintf("%s of room %s", g.Role, room)}
	if verb == "publish" {
		answer.Allowed = g.Role.MayPublish() && g.Topics.MayPublish(topic)
	}
	if g.Topics != nil {
		answer.Reason += ": " + g.Topics.String()
	}
	return answer
}

// decideInAccount answers acl can-i for an application account.
func decideInAccount(info bus.AccessInfo, o aclCanIOptions) canIAnswer {
	g, hasGrant := findGrant(info.Grants, o.account)
	switch {
	case info.User.Status != bus.Active || info.User.Expired:
		return canIAnswer{Reason: fmt.Sprintf("%s is not admitted: %s", info.User.Handle, info.Reason)}
	case !hasGrant:
		return canIAnswer{Reason: fmt.Sprintf("%s has no grant for account %s", info.User.Handle, o.account)}
	}
	patterns, subscribe := g.Permissions()
	if o.verb == "subscribe" {
		patterns = subscribe
	}
	covers := func(pattern string) bool { return wildcard.Covers(pattern, o.subject) }
	overlaps := func(pattern string) bool { return wildcard.Overlaps(pattern, o.subject) }
	isAllowed := len(patterns.Allow) == 0 || slices.ContainsFunc(patterns.Allow, covers)
	isAccepted := isAllowed && !slices.ContainsFunc(patterns.Deny, covers)
	answer := canIAnswer{Allowed: isAccepted, Reason: fmt.Sprintf("account %s: %s", g.Account, describeGrant(g))}
	if isAccepted && slices.ContainsFunc(patterns.Deny, overlaps) { // a server accepts such a subscription, and filters it
		answer.Reason += "; messages on the denied subjects are left out"
	}
	return answer
}

func reportCanI(a *app, answer canIAnswer) error {
	if answer.Allowed {
		return a.ReportCheck(answer, term.ExitDone, "yes: "+answer.Reason)
	}
	return a.ReportCheck(answer, term.ExitFailed, "no: "+answer.Reason)
}

// parseRequestSubject returns the room and topic of a live request's subject.
func parseRequestSubject(subject string) (room bus.RoomID, topic string, ok bool) {
	room, _, topic, err := bus.ParseRoomSubject(subject)
	return room, topic, err == nil && strings.HasPrefix(subject, "ask.")
}

// isValidSubject reports whether s is a valid NATS subject. Only subscriptions may
// contain wildcards.
func isValidSubject(s string, wildcards bool) bool {
	isLiteral := func(token string) bool { return !strings.ContainsAny(token, " \t\r\n\x00") }
	isWildcard := func(token string) bool { return token == "*" || token == ">" }
	return wildcard.IsValid(s, isLiteral) && (wildcards || !slices.ContainsFunc(strings.Split(s, "."), isWildcard))
}

// mapPublishSubject returns the subject that the server checks permissions against when a client publishes to subject. It
// differs from subject for live requests and JetStream acks, which the server maps first; see nodeconf.Mappings. The node name
// in the result is a placeholder, because no permission depends on it.
func mapPublishSubject(subject string) string {
	const minRequestTokens, ackTokens, ackConsumerToken = 4, 9, 3
	switch tokens := strings.Split(subject, "."); {
	case tokens[0] == "ask" && len(tokens) >= minRequestTokens:
		return "asking.node." + strings.Join(tokens[1:], ".")
	case strings.HasPrefix(subject, "$JS.ACK.") && len(tokens) == ackTokens:
		return "reply." + strings.ReplaceAll(tokens[ackConsumerToken], "~", ".") + ".ack"
	}
	return subject
}
