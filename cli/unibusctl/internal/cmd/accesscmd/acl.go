package accesscmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/cli/unibusctl/internal/access/grantcheck"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/internal/control/natsperm"
	"unibus.internal/internal/wording"
)

// ACLCommand returns the "acl" command.
func ACLCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "acl", Usage: "check what a user can do, or who has access",
		Subcommands: []*cli.Command{aclExplainCommand(a), aclCanICommand(a), aclWhoCanCommand(a)},
	}
}

// aclExplainCommand returns the "acl explain" command.
func aclExplainCommand(a *cmdutil.App) *cli.Command {
	var user string
	return &cli.Command{
		Name: "explain", ArgsUsage: "USER", Usage: "list the subjects that a user may use, and why",
		Description: "Shows the publish and subscribe permissions that USER would get if they connected now, and where each " +
			"permission comes from.\n\n" +
			"   unibusctl acl explain alice",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&user, cmdutil.ParseUserName)),
		Action: func(c *cli.Context) error {
			info, err := readAccess(c.Context, a, user)
			if err != nil {
				return err
			}
			if !info.Admitted {
				a.Infof("user %s is not admitted: %s. They can't log in at the moment", info.User.Handle, info.Reason)
			}

			info.Grants = withoutRemovedAccounts(c.Context, a, user, info.Grants)
			shares := readSharesOf(c.Context, a, user, info.Grants)
			if err := printAccess(a, info, shares); err != nil || a.JSON {
				return err
			}
			if a.IsPretty() {
				if err := printEffectivePermissions(a, info.Grants); err != nil {
					return err
				}
			}
			return showShares(a, shares, info.Grants)
		},
	}
}

// withoutRemovedAccounts returns a user's grants without those for accounts that no server has, and prints a note about
// each. If the servers can't be asked, it warns and keeps all grants.
func withoutRemovedAccounts(ctx context.Context, a *cmdutil.App, user string, grants []bus.GrantInfo) []bus.GrantInfo {
	if len(grants) == 0 {
		return grants
	}

	list, err := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) (bus.AppAccountList, error) {
		return b.AppAccounts(ctx, bus.AppAccountQuery{User: user})
	})
	if err != nil {
		a.Infof("WARNING: could not check whether the user's accounts still exist on the servers: %v", err)
		return grants
	}

	for _, account := range list.Accounts {
		if g, ok := cmdutil.FindGrant(grants, account.Name); ok && !account.Declared { // Declared: some server has the account
			a.Infof("No server has account %s, so this grant has no effect: %s", g.Account, describeGrant(g))
			grants = slices.DeleteFunc(grants, func(other bus.GrantInfo) bool { return other.Account == g.Account })
		}
	}
	return grants
}

// printAccess prints the result of "acl explain": the subjects that a user may use, and why. Only the JSON output
// includes the shares.
func printAccess(a *cmdutil.App, info bus.AccessInfo, shares []bus.AppShareInfo) error {
	if a.IsBrief() { // the short format for terminals
		return showAccess(a, info)
	}

	permissions := map[bus.AppAccount]bus.SubjectPermissions{}
	for _, g := range info.Grants {
		permissions[g.Account] = natsperm.ForCredential(g.AccountRights)
	}
	result := map[string]any{"access": info, "account_permissions": permissions}
	if len(shares) > 0 {
		result["shares"] = shares
	}

	return a.Print(withEffectivePermissions(result, info.Grants), func(t table.Writer) {
		t.AppendHeader(table.Row{"may", "subject", "because of"})
		for _, r := range info.Publish {
			t.AppendRow(table.Row{"publish", r.Subject, ruleReason(r)})
		}
		for _, r := range info.Subscribe {
			t.AppendRow(table.Row{"subscribe", r.Subject, ruleReason(r)})
		}
		t.AppendRows(grantRules(info.Grants))
	})
}

// grantRules returns the rows that "acl explain" prints for a user's application accounts. Each row has a verb, a
// subject pattern, and the reason why the rule applies, as in: "not publish", "orders.>", and the grant that denies it.
func grantRules(grants []bus.GrantInfo) (rows []table.Row) {
	for _, g := range grants {
		addRuleRows := func(verb string, patterns bus.SubjectPatterns) {
			// In NATS, an empty allow list allows everything, so show it as ">". But don't if everything is denied too,
			// because that row would only mislead.
			if len(patterns.Allow) == 0 && !slices.Contains(patterns.Deny, ">") {
				patterns.Allow = []string{">"}
			}
			for _, subject := range patterns.Allow {
				rows = append(rows, table.Row{verb, subject, grantReason(g) + presetReason(g.AccountRights, verb, subject)})
			}
			for _, subject := range patterns.Deny {
				rows = append(rows, table.Row{"not " + verb, subject, grantReason(g)})
			}
		}

		permissions := natsperm.ForCredential(g.AccountRights)
		addRuleRows("publish", permissions.Publish)

		// With allow_responses, the user may reply to a request on any subject. The row's text points out that this
		// includes a subject that is otherwise denied.
		if !g.Responses.IsZero() {
			rows = append(rows, table.Row{"respond", ">", fmt.Sprintf("account %s: %s, also a denied one", g.Account, g.Responses)})
		}
		addRuleRows("subscribe", permissions.Subscribe)

		// nats-server 2.15.3 delivers more than some patterns say. For example, allowing orders.* lets a client
		// subscribe to orders.> and receive orders.a.b. Add a "receive" row for each such extra subject, naming the
		// subscription that gets it and the affected version.
		for _, leak := range natsperm.Leaks(permissions) {
			reason := fmt.Sprintf("account %s: a subscription to %s, on nats-server 2.15.3", g.Account, leak.Subscription)
			for _, subject := range leak.Subjects {
				rows = append(rows, table.Row{"receive", subject, reason})
			}
		}
	}
	return rows
}

// grantReason describes the grant g for the "because of" column of "acl explain".
func grantReason(g bus.GrantInfo) string {
	if g.Mode == bus.AccountPatterns { // the rows already show the patterns
		g.AccountRights = bus.AccountRights{Mode: "limited"}
	}
	return fmt.Sprintf("account %s: %s", g.Account, describeGrant(g))
}

// presetReason explains why a grant allows pattern for verb ("publish" or "subscribe"), if the admin didn't list the
// pattern explicitly. It may come from a preset, which is a named set of permissions, or be the user's inbox for
// replies. The result is a clause such as "; preset read-bucket:carts" or "; private inbox", or "" if neither applies.
func presetReason(permissions bus.AccountRights, verb, pattern string) string {
	// Inboxes returns the one pattern for all of the user's reply subjects, such as "_INBOX.>".
	if verb == "subscribe" && pattern == permissions.Inboxes() {
		switch {
		case permissions.UsesDefaultInbox():
			return "; " + bus.DefaultInboxTerm
		case permissions.Inbox != "":
			return "; private inbox"
		}
	}

	// Find the presets that include the pattern.
	var presetNames []string
	for _, preset := range permissions.Presets {
		publish, subscribe := preset.Subjects(permissions.Inboxes())

		// A preset that reads a stream also allows the request with which older clients look up a stream's name.
		// Subjects leaves that one out.
		if preset.ReadsStream() {
			publish = append(publish, bus.StreamLookupSubject)
		}

		// The map literal picks the publish or the subscribe list, according to verb.
		if slices.Contains(map[string][]string{"publish": publish, "subscribe": subscribe}[verb], pattern) {
			presetNames = append(presetNames, string(preset))
		}
	}

	if len(presetNames) == 0 {
		return ""
	}
	return "; preset " + strings.Join(presetNames, " ")
}

func readAccess(ctx context.Context, a *cmdutil.App, user string) (bus.AccessInfo, error) {
	return cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) (bus.AccessInfo, error) { return b.Access(ctx, user) })
}

func ruleReason(rule bus.SubjectRule) string {
	if rule.Room == "" {
		return "every user"
	}
	if rule.Queue != "" {
		return fmt.Sprintf("%s of room %s, in queue group %s", rule.Role, rule.Room, rule.Queue)
	}
	return fmt.Sprintf("%s of room %s", rule.Role, rule.Room)
}

// aclCanIOptions holds the arguments and flags of "acl can-i".
type aclCanIOptions struct {
	user, verb, subject string
	topic               string // if it is set, subject is a room
	account             bus.AppAccount
	queue, stream       string
}

func (o aclCanIOptions) subjectUse() bus.SubjectUse {
	return bus.SubjectUse{Publish: o.verb == "publish", Subject: o.subject, Queue: o.queue}
}

// canIAnswer is the result of acl can-i.
type canIAnswer struct {
	bus.SubjectDecision
	Reason string           `json:"reason"`
	Rule   *bus.SubjectRule `json:"rule" doc:"The rule that allows the action. It is null if you asked about a room topic or an application account."`

	// These are set only for read, write and delete. See grantcheck.Answer.
	Verdict *grantcheck.Verdict `json:"answer,omitempty" doc:"For the verbs read, write and delete: yes, no or possibly. With possibly, allowed is false and the exit code is 3, so check this field if you need to prove that a user has no access."`
	Remedy  string              `json:"remedy,omitempty" doc:"How to close the route to the data that was found."`
	Through bus.AppAccount      `json:"through_account,omitempty" doc:"The other account in which that route starts, if any."`
}

// aclCanICommand returns the "acl can-i" command.
func aclCanICommand(a *cmdutil.App) *cli.Command {
	var o aclCanIOptions
	return &cli.Command{
		Name: "can-i", ArgsUsage: "USER publish|subscribe|read|write|delete [SUBJECT] [TOPIC]",
		Usage: "check whether a user has access to a subject or stream",
		Description: "Checks USER's permissions without sending anything. Exits with code 0 if the server would accept the " +
			"message or subscription, and 1 if it wouldn't. Subscriptions can contain wildcards.\n\n" +
			"To check a subject in an application account, add --account. For a wildcard subscription, the command also warns you if " +
			"some matching messages would be blocked. It warns too if the subscription would deliver messages on subjects outside the " +
			"user's allow list.\n\n" +
			"A user may also be able to reach messages through JetStream, a share or a site. To check for that too, use read, write or delete " +
			"instead of publish or subscribe, with a SUBJECT or --stream. These three checks apply only to application accounts, and you can omit " +
			"--account if the user has just one. The answer is \"yes\" (exit code 0), \"no\" (code 1) or \"possibly\" (code 3). The " +
			"command can also exit with code 1 or 3 when it fails. To tell a real answer from a failure in a script, add --json and read " +
			"the \"answer\" field.\n\n" +
			"To check a topic in a room, give the room's name as SUBJECT, followed by TOPIC. You can write the same checks as tests " +
			"in the YAML file for `unibusctl apply`.\n\n" +
			"To see which messages and subscriptions the servers have actually denied, run `unibusctl logs --user USER`.\n\n" +
			"   unibusctl acl can-i web publish orders.new --account shop\n" +
			"   unibusctl acl can-i exporter read pay.salary --account shop\n" +
			"   unibusctl acl can-i alice subscribe 'room.ops.>'\n" +
			"   unibusctl acl can-i web-1 publish fleet status.web-1.load",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "account", Usage: "check in this application `ACCOUNT`; default: the user's default account, or else their rooms",
				Action: cmdutil.ParseInto(&o.account, bus.ParseAppAccount),
			},
			&cli.StringFlag{Name: "queue", Usage: "check a subscription in this queue `GROUP` (application accounts only)", Destination: &o.queue},
			&cli.StringFlag{Name: "stream", Usage: "with read, write or delete: ask about the stream `NAME` instead of a subject", Destination: &o.stream},
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.user, cmdutil.ParseUserName), cmdutil.StringArg(&o.verb),
			cmdutil.StringArg(&o.subject), cmdutil.StringArg(&o.topic)),
		Action: func(c *cli.Context) error {
			if c.IsSet("queue") && (o.verb != "subscribe" || c.NArg() > 3 || !isValidPattern(o.queue)) {
				return clierr.Usagef("--queue takes the name of one queue group. It only applies when checking subscribe permission, and " +
					"can't be combined with the TOPIC argument")
			}

			switch {
			case grantcheck.IsVerb(o.verb) || c.IsSet("stream"):
				return runACLCanIInquiry(c.Context, a, o)
			case c.NArg() < 3:
				return clierr.MissingError("SUBJECT")
			case c.NArg() > 3:
				return runACLCanIInRoom(c.Context, a, o)
			}
			return runACLCanI(c.Context, a, o)
		},
	}
}

// runACLCanI implements "acl can-i", which answers whether a user may publish or subscribe to a subject, and why. The
// question is about an application account if one was given or the user has a default account. Otherwise it is about
// the user's rooms.
func runACLCanI(ctx context.Context, a *cmdutil.App, o aclCanIOptions) error {
	if err := validateCanIArgs(o.verb, o.subject); err != nil {
		return err
	}
	info, err := readAccess(ctx, a, o.user)
	if err != nil {
		return err
	}

	// A question about an account.
	if o.account != "" || info.User.DefaultAccount != "" {
		warnOfForeignWildcard(a, o.subject)
		answer := decideWithServers(ctx, a, info, o)
		if !answer.Allowed {
			noteAccessThroughStreams(a, info, o) // mention if JetStream gives access to the messages anyway
		}
		return reportCanI(a, answer)
	}

	// A question about rooms.
	if o.queue != "" {
		return clierr.Usagef("--queue only applies to application accounts: add --account ACCOUNT")
	}

	answer := decideForRooms(info, o)

	// After a "no", give hints in case the question was wrong: the wrong kind of subject, or one that the user may use
	// in an account.
	if !answer.Allowed && info.Admitted {
		suggestOtherSubject(a, info, o)
		noteAccessInAccounts(a, info, o)
	}
	return reportCanI(a, answer)
}

// decideForRooms answers whether the user that info describes may use o's subject in their rooms.
func decideForRooms(info bus.AccessInfo, o aclCanIOptions) canIAnswer {
	rule := findRoomRule(info, o.subjectUse())
	if rule == nil {
		return canIAnswer{Reason: explainMissingRule(info, o.verb)}
	}

	// NATS would let through a request on a topic that the user may not publish to, but the membership service then
	// checks the user's topic limits.
	room, topic, isRequest := parseRequestSubject(o.subject)
	if isRequest && o.verb == "publish" {
		for _, g := range info.Rooms {
			if g.Room == room && !g.Topics.MayPublish(topic) {
				return canIAnswer{Reason: fmt.Sprintf("%s is limited in room %s: %s", info.User.Handle, room, g.Topics)}
			}
		}
	}

	answer := canIAnswer{Reason: ruleReason(*rule), Rule: rule}
	answer.Allowed = true
	return answer
}

// findRoomRule returns the first of the user's rules for rooms that allows use, or nil if none does.
func findRoomRule(info bus.AccessInfo, use bus.SubjectUse) *bus.SubjectRule {
	rules := info.Subscribe
	if use.Publish {
		rules = info.Publish
		// The server rewrites some published subjects before it checks permissions, so do the same.
		use.Subject = mapPublishSubject(use.Subject)
	}

	for _, rule := range rules {
		// Wrap the rule in a permission set, to reuse its subject matching. No deny list is needed, because a
		// credential for rooms denies nothing but queue groups.
		patterns := bus.SubjectPatterns{Allow: []string{rule.Subject}}
		if natsperm.Decide(bus.SubjectPermissions{Publish: patterns, Subscribe: patterns}, use).Allowed {
			return &rule
		}
	}
	return nil
}

// explainMissingRule returns the most fitting reason why none of a user's rules for rooms allows a subject.
func explainMissingRule(info bus.AccessInfo, verb string) string {
	if !info.Admitted { // the user can't log in at all
		return fmt.Sprintf("%s is not admitted: %s", info.User.Handle, info.Reason)
	}

	reason := fmt.Sprintf("%s has no right to %s this", info.User.Handle, verb)
	if len(info.Grants) > 0 {
		reason += " in rooms; --account asks about an account"
	}
	return reason
}

// decideWithServers answers "acl can-i" in an application account, taking into account the nats-server version that is
// running and whether the servers have the account. If they can't be asked, it warns and answers for the oldest
// version.
func decideWithServers(ctx context.Context, a *cmdutil.App, info bus.AccessInfo, o aclCanIOptions) canIAnswer {
	answer := decideInAccount(info, o, bus.AppAccountInfo{}) // no server details yet, so this assumes the oldest version
	if !answer.Allowed && o.subjectUse().Publish {           // all versions reject the same messages
		return answer
	}

	account := cmp.Or(o.account, info.User.DefaultAccount)
	accountInfo, isKnown := fetchAccountInfo(ctx, a, account)
	if !isKnown {
		return answer
	}

	answer = decideInAccount(info, o, accountInfo)
	if answer.Allowed && !accountInfo.Declared { // only the grant is left of the account
		return canIAnswer{Reason: fmt.Sprintf("no server has the account %s, for which %s still has a grant", account, info.User.Handle)}
	}
	return answer
}

// fetchAccountInfo returns what the servers report about an account. isKnown is false if they report nothing. It warns
// if the request fails, or if only some servers have the account.
func fetchAccountInfo(ctx context.Context, a *cmdutil.App, name bus.AppAccount) (account bus.AppAccountInfo, isKnown bool) {
	list, err := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) (bus.AppAccountList, error) {
		return b.AppAccounts(ctx, bus.AppAccountQuery{Account: name})
	})
	if err != nil {
		a.Infof("WARNING: could not check whether account %s exists on the servers: %v", name, err)
	}
	if len(list.Accounts) == 0 {
		return account, false
	}

	account = list.Accounts[0]
	if len(account.MissingOn) > 0 {
		a.Infof("WARNING: account %s is missing on %s, so logins to the account are refused there. To fix that, an operator runs: %s",
			name, strings.Join(account.MissingOn, " and "), cmdutil.ApplyHint(a))
	}
	return account, true
}

func validateCanIArgs(verb, subject string) error {
	if verb != "publish" && verb != "subscribe" {
		return clierr.Usagef("invalid operation %s: expected publish, subscribe, read, write or delete", wording.Quote(verb))
	}
	isValid := isValidSubject
	if verb == "subscribe" {
		isValid = isValidPattern
	}
	if !isValid(subject) {
		return bus.E(bus.Invalid, "%s is not a valid subject to %s", wording.Quote(subject), verb)
	}
	return nil
}

// suggestOtherSubject prints a hint if "acl can-i" answered no because the wrong kind of subject was given, and not
// because of the user's permissions.
func suggestOtherSubject(a *cmdutil.App, info bus.AccessInfo, o aclCanIOptions) {
	rest, isRoomSubject := strings.CutPrefix(o.subject, "room.")
	coversFeed := func(r bus.SubjectRule) bool { return wildcard.Covers(r.Subject, "feed."+rest) }
	switch {
	case o.verb == "subscribe" && isRoomSubject && slices.ContainsFunc(info.Subscribe, coversFeed):
		a.Infof("A durable room delivers its stored messages on subjects that start with 'feed.' instead of 'room.'. User %s may subscribe to feed.%s",
			info.User.Handle, rest)
	case slices.ContainsFunc(info.Rooms, func(g bus.RoomGrant) bool { return string(g.Room) == o.subject }):
		a.Infof("%s is a room, not a subject. To check permissions in a room, add a topic after the room's name", o.subject)
	}
}

// runACLCanIInRoom answers "acl can-i" for a topic of a room. o.subject is the room's name.
func runACLCanIInRoom(ctx context.Context, a *cmdutil.App, o aclCanIOptions) error {
	if o.account != "" {
		return clierr.Usagef("TOPIC only applies to rooms, so it can't be combined with --account")
	}
	if err := validateCanIArgs(o.verb, o.topic); err != nil {
		return err
	}
	room, err := bus.ParseRoomID(o.subject)
	if err != nil {
		return err
	}

	info, err := readAccess(ctx, a, o.user)
	if err != nil {
		return err
	}
	return reportCanI(a, decideInRoom(info, o.verb, room, o.topic))
}

// decideInRoom answers whether the user that info describes may publish or subscribe to a topic in a room, from their
// role and topic permissions there.
func decideInRoom(info bus.AccessInfo, verb string, room bus.RoomID, topic string) canIAnswer {
	i := slices.IndexFunc(info.Rooms, func(g bus.RoomGrant) bool { return g.Room == room })
	switch {
	case !info.Admitted:
		return canIAnswer{Reason: fmt.Sprintf("%s is not admitted: %s", info.User.Handle, info.Reason)}
	case i < 0:
		return canIAnswer{Reason: fmt.Sprintf("%s is not a member of room %s", info.User.Handle, room)}
	}

	membership := info.Rooms[i]
	answer := canIAnswer{
		Reason:  fmt.Sprintf("%s of room %s", membership.Role, room),
		Allowed: membership.Topics.MaySubscribe(topic),
	}
	if verb == "publish" {
		answer.Allowed = membership.Role.MayPublish() && membership.Topics.MayPublish(topic)
	}
	if membership.Topics != nil {
		answer.Reason += ": " + membership.Topics.String()
	}
	return answer
}

// findUsableGrant returns the user's grant for the requested application account, or for their default account if
// requested is empty. If they can't log in there, rejection says why.
func findUsableGrant(info bus.AccessInfo, requested bus.AppAccount) (g bus.GrantInfo, rejection string) {
	account := cmp.Or(requested, info.User.DefaultAccount)
	g, hasGrant := cmdutil.FindGrant(info.Grants, account)
	// info.Admitted says whether a login that names no account would succeed, and info.Reason why not. Most reasons,
	// such as a suspension, rule out every login, but two don't. The first is that the server can't choose between the
	// user's rooms and their default account.
	isSolvedByNamingAccount := info.Reason == "rooms_and_default_account" && requested != ""

	switch {
	// The user can't log in at all. The second exception is "no_grant", which is about the default account only. The
	// next case checks the grant of the right account instead.
	case !info.Admitted && info.Reason != "no_grant" && !isSolvedByNamingAccount:
		return g, fmt.Sprintf("%s is not admitted: %s", info.User.Handle, info.Reason)
	case !hasGrant:
		return g, fmt.Sprintf("%s has no grant for account %s", info.User.Handle, account)
	}
	return g, ""
}

// decideInAccount answers "acl can-i" for the application account in o, or else the user's default account. accountInfo
// tells how strictly the servers match wildcards, which depends on their nats-server version.
func decideInAccount(info bus.AccessInfo, o aclCanIOptions, accountInfo bus.AppAccountInfo) canIAnswer {
	g, rejection := findUsableGrant(info, o.account)
	if rejection != "" {
		return canIAnswer{Reason: rejection}
	}
	decision := natsperm.DecideIn(natsperm.ForCredential(g.AccountRights), accountInfo, o.subjectUse())
	reason := append([]string{fmt.Sprintf("account %s: %s", g.Account, describeGrant(g))}, natsperm.Remarks(decision)...)
	return canIAnswer{SubjectDecision: decision, Reason: strings.Join(reason, "; ")}
}

func reportCanI(a *cmdutil.App, answer canIAnswer) error {
	if answer.Allowed {
		return a.ReportCheck(answer, clierr.ExitDone, "yes: "+answer.Reason)
	}
	return a.ReportCheck(answer, clierr.ExitFailed, "no: "+answer.Reason)
}

// parseRequestSubject returns the room and topic of a live request's subject.
func parseRequestSubject(subject string) (room bus.RoomID, topic string, ok bool) {
	room, _, topic, err := bus.ParseRoomSubject(subject)
	return room, topic, err == nil && strings.HasPrefix(subject, "ask.")
}

// isValidPattern reports whether s is a valid NATS subject, which may contain wildcards.
func isValidPattern(s string) bool {
	isLiteral := func(token string) bool { return !strings.ContainsAny(token, " \t\r\n\x00") }
	return wildcard.IsValid(s, isLiteral)
}

// isValidSubject reports whether s is a valid NATS subject without wildcards.
func isValidSubject(s string) bool {
	isWildcard := func(token string) bool { return token == "*" || token == ">" }
	return isValidPattern(s) && !slices.ContainsFunc(strings.Split(s, "."), isWildcard)
}

// mapPublishSubject returns the subject that the server checks permissions against when a client publishes to subject. It
// differs from subject for live requests and JetStream acks, which the server maps first; see nodeconf.Mappings. The node name
// in the result is a placeholder, because no permission depends on it.
func mapPublishSubject(subject string) string {
	const minRequestTokens, ackTokens, ackConsumerToken = 4, 9, 3

	// A live request on ask.REST becomes asking.NODE.REST, and an ack on $JS.ACK.STREAM.CONSUMER... becomes
	// reply.CONSUMER.ack.
	switch tokens := strings.Split(subject, "."); {
	case tokens[0] == "ask" && len(tokens) >= minRequestTokens:
		return "asking.node." + strings.Join(tokens[1:], ".")
	case strings.HasPrefix(subject, "$JS.ACK.") && len(tokens) == ackTokens:
		// A room's consumer names use ~ in place of dots.
		return "reply." + strings.ReplaceAll(tokens[ackConsumerToken], "~", ".") + ".ack"
	}
	return subject
}
