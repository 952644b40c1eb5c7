package accesscmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/access/grantcheck"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/internal/control/natsperm"
	"unibus.internal/internal/wording"
)

// This file handles questions with the verbs read, write and delete.

const (
	streamSettingsTimeout = 20 * time.Second
	inquiryTimeout        = cmdutil.AccountsTimeout + streamSettingsTimeout
)

// parseQuestion validates the arguments of a read, write or delete question, which is about either a subject or a
// stream. The stream may be given as ACCOUNT/STREAM, in which case parseQuestion also sets *account.
func parseQuestion(verb, subject, stream string, account *bus.AppAccount) (grantcheck.Question, error) {
	if prefix, name, _ := strings.Cut(stream, "/"); name != "" {
		streamAccount, err := bus.ParseAppAccount(prefix)
		if err != nil {
			return grantcheck.Question{}, err
		}
		if *account != "" && *account != streamAccount {
			return grantcheck.Question{}, clierr.Usagef("--stream and --account specify different accounts")
		}
		*account, stream = streamAccount, name
	}

	q := grantcheck.Question{Verb: grantcheck.Verb(verb), Subject: subject, Stream: stream}
	switch {
	case !grantcheck.IsVerb(verb):
		return q, clierr.Usagef("expected read, write or delete, not %s", wording.Quote(verb))
	case (subject == "") == (stream == ""):
		return q, clierr.Usagef("give either a SUBJECT or --stream NAME")
	case subject != "" && !isValidPattern(subject):
		return q, clierr.Usagef("%s is not a valid subject", wording.Quote(subject))
	case stream != "" && (!isValidSubject(stream) || strings.ContainsAny(stream, "./")):
		return q, clierr.Usagef("--stream takes the name of one stream, not %s", wording.Quote(stream))
	}
	return q, nil
}

// readStreams returns the names and, if possible, the settings of an account's streams, to answer questions about
// access to subjects. hasAllNodes is true if every node answered the query that returned account. If the settings can't
// be read, the result's Problem field says why.
func readStreams(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, account bus.AppAccountInfo, hasAllNodes bool, subjects ...string) grantcheck.Streams {
	ctx, cancel := context.WithTimeout(ctx, streamSettingsTimeout)
	defer cancel()

	// The list of names is complete only if it is as long as the account's stream count. A caller who isn't an admin
	// may not be shown the names.
	streams := grantcheck.NamedStreams(account, hasAllNodes && len(account.Streams) == account.Usage.Streams)

	// The API reveals only the names, so connect to the account with the caller's own grant to read the settings.
	cfg, callerGrant, err := findCallerLogin(ctx, a, b, account.Name)
	streams.Problem = err
	if err == nil {
		streams.ReadSettings(ctx, cfg, callerGrant, subjects)
	}

	if streams.Problem != nil {
		streams.RuleOutCounters(readStreamStatistics(ctx, b, account.Name))
	}
	return streams
}

// readStreamStatistics returns as many of the statistics of an account's streams as the caller can get. Admins and
// auditors need no grant for them, but only the API has them.
func readStreamStatistics(ctx context.Context, b cmdutil.Backend, account bus.AppAccount) (statistics []bus.AppStreamInfo) {
	api, isAPI := b.(*client.Client)
	if !isAPI {
		return nil
	}

	for {
		page, err := api.AppStreams(ctx, bus.AppFiguresQuery{Account: account, Offset: len(statistics), Limit: protocol.MaxAppFigures})
		if err != nil { // answers that depend on the missing streams remain "possibly"
			return statistics
		}
		statistics = append(statistics, page.Streams...)
		if len(page.Streams) < protocol.MaxAppFigures {
			return statistics
		}
	}
}

// findCallerLogin returns the connection settings and the grant with which the caller can connect to account. It fails
// with --direct, or if the caller has no grant.
func findCallerLogin(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, account bus.AppAccount) (cfg client.DialConfig, grant bus.GrantInfo, err error) {
	if a.Settings.Direct {
		return cfg, grant, errors.New("--direct doesn't connect to application accounts")
	}

	me, err := b.Me(ctx)
	if err != nil {
		return cfg, grant, err
	}
	grant, hasGrant := cmdutil.FindGrant(me.Grants, account)
	if !hasGrant {
		return cfg, grant, fmt.Errorf("you have no access to account %s yourself", account)
	}

	identity, err := a.Signer()
	return client.DialConfig{URLs: strings.Split(a.Settings.NATSURL, ","), CAFile: a.Settings.CA, Identity: identity, Name: "unibusctl acl"}, grant, err
}

// newInquiry prepares the question q about the account called name. list has the accounts that the caller can see.
func newInquiry(
	ctx context.Context, a *cmdutil.App, b cmdutil.Backend, list bus.AppAccountList, name bus.AppAccount, q grantcheck.Question,
) (*grantcheck.Inquiry, error) {
	warnOfForeignWildcard(a, q.Subject)

	streamsOf := func(account bus.AppAccountInfo) grantcheck.Streams {
		isComplete := account.Declared && len(list.Missing) == 0 // Missing lists the nodes that didn't respond
		if account.Name != name {
			return readStreams(ctx, a, b, account, isComplete)
		}
		return readStreams(ctx, a, b, account, isComplete, q.Subject)
	}
	return grantcheck.NewInquiry(grantcheck.Cluster{Accounts: list.Accounts, StreamsOf: streamsOf}, name, q)
}

// warnOfForeignWildcard warns if the subject of a question has a wildcard that NATS doesn't know, such as #.
func warnOfForeignWildcard(a *cmdutil.App, subject string) {
	if warning := grantcheck.ForeignWildcardWarning(subject); warning != "" {
		a.Infof("WARNING: %s", warning)
	}
}

func warnOfUnreadStreams(a *cmdutil.App, inquiry *grantcheck.Inquiry) {
	if inquiry.Problem != nil {
		a.Infof("WARNING: can't read all stream settings (%v), so answers that depend on them are \"possibly\". See: unibusctl help access-reviews",
			inquiry.Problem)
	}
}

// runACLCanIInquiry answers "acl can-i" for the verbs read, write and delete, which cover access through JetStream too.
func runACLCanIInquiry(ctx context.Context, a *cmdutil.App, o aclCanIOptions) error {
	q, err := parseQuestion(o.verb, o.subject, o.stream, &o.account)
	if err != nil {
		return err
	}
	if o.topic != "" || (o.account == "" && strings.HasPrefix(o.subject, "room.")) {
		return clierr.Usagef("read, write and delete only apply to application accounts: give one SUBJECT and --account. For a room, use " +
			"publish or subscribe")
	}

	return a.WithBackend(ctx, inquiryTimeout, func(ctx context.Context, b cmdutil.Backend) error {
		info, err := b.Access(ctx, o.user)
		if err != nil {
			return err
		}

		// Without --account, use the user's only account, or else their default one.
		if o.account == "" && len(info.Grants) == 1 {
			o.account = info.Grants[0].Account
		}
		o.account = cmp.Or(o.account, info.User.DefaultAccount)
		if o.account == "" {
			return missingAccountError()
		}
		return answerForUser(ctx, a, b, info, o.account, q)
	})
}

// answerForUser answers the question q for the user that info describes, in the account called name. It prints the
// verdict and returns it as the command's result.
func answerForUser(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, info bus.AccessInfo, name bus.AppAccount, q grantcheck.Question) error {
	list, err := grantcheck.ReadAccounts(ctx, b, name)
	if err != nil {
		return err
	}
	if _, err := chooseAccount(list, name); err != nil {
		return err
	}

	// A user who can't log in to this account may still get at its messages from another one.
	grant, rejection := findUsableGrant(info, name)
	usableGrants := slices.DeleteFunc(slices.Clone(info.Grants), func(g bus.GrantInfo) bool {
		_, rejection := findUsableGrant(info, g.Account)
		return rejection != ""
	})
	if len(usableGrants) == 0 {
		return reportVerdict(a, grantcheck.Answer{}, rejection)
	}

	inquiry, err := newInquiry(ctx, a, b, list, name, q)
	switch {
	case bus.CodeOf(err) == bus.NotFound && rejection != "": // no share leads to a stream that doesn't exist
		return reportVerdict(a, grantcheck.Answer{}, rejection)
	case err != nil:
		return err
	}

	answer := inquiry.Answer(info.User.Handle, grantcheck.GrantsOf(usableGrants))
	reason := "by " + answer.How
	switch {
	case answer.Verdict == grantcheck.Possibly:
		warnOfUnreadStreams(a, inquiry)
		a.Infof("Note: to rule out the route below in account %s, %s", cmp.Or(answer.Through, name), answer.Remedy)
	case answer.Verdict == grantcheck.No && rejection != "":
		return reportVerdict(a, answer, rejection)
	case answer.Verdict == grantcheck.No && q.Verb == grantcheck.Delete && !inquiry.IsStored():
		reason = "no stream stores " + q.Subject
	case answer.Verdict == grantcheck.No:
		reason = describeGrant(grant)
	}
	return reportVerdict(a, answer, fmt.Sprintf("account %s: %s", name, reason))
}

// reportVerdict prints the answer of "acl can-i" with its reason, and sets the matching exit code.
func reportVerdict(a *cmdutil.App, answer grantcheck.Answer, reason string) error {
	codes := map[grantcheck.Verdict]int{grantcheck.Yes: clierr.ExitDone, grantcheck.No: clierr.ExitFailed, grantcheck.Possibly: clierr.ExitUnavailable}
	result := canIAnswer{
		Allowed: answer.Verdict == grantcheck.Yes, Reason: reason,
		Verdict: &answer.Verdict, Remedy: answer.Remedy, Through: answer.Through,
	}
	return a.ReportCheck(result, codes[answer.Verdict], answer.Verdict.String()+": "+reason)
}

// noteAccessThroughStreams prints a note if the user may still reach the messages through JetStream. It is called after
// "acl can-i" has answered "no" for publish or subscribe, which people tend to take for "can't write" or "can't read".
func noteAccessThroughStreams(a *cmdutil.App, info bus.AccessInfo, o aclCanIOptions) {
	g, rejection := findUsableGrant(info, o.account)
	if rejection != "" {
		return
	}

	// verb is the broader question to ask: "write" or "read".
	if verb, ok := grantcheck.WiderVerb(g.AccountRights, o.subjectUse()); ok {
		a.Infof("Note: %s may still be able to %s these messages through JetStream. To check: %s", info.User.Handle, verb,
			bus.Command("unibusctl acl can-i %s %s %s --account %s", info.User.Handle, verb, o.subject, g.Account))
	}
}

// noteAccessInAccounts prints what the answer of "acl can-i" would be in the user's application accounts. It is called
// after the answer for rooms was "no", in case the question was meant for an account.
func noteAccessInAccounts(a *cmdutil.App, info bus.AccessInfo, o aclCanIOptions) {
	for _, g := range info.Grants {
		checkCommand := bus.Command("unibusctl acl can-i %s %s %s --account %s", info.User.Handle, o.verb, o.subject, g.Account)
		switch {
		case natsperm.Decide(natsperm.ForCredential(g.AccountRights), o.subjectUse()).Allowed:
			a.Infof("Note: this answer is only about rooms. The user's permissions in account %s do allow this. To confirm: %s", g.Account, checkCommand)
		case len(info.Rooms) == 0: // without rooms, the question was probably about an account
			a.Infof("Note: this answer is only about rooms. Account %s doesn't allow this either. To see why: %s", g.Account, checkCommand)
		}
	}
}
