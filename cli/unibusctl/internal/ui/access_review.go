package ui

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/access/grantcheck"
	"unibus.internal/cli/unibusctl/internal/streamclient"
	"unibus.internal/internal/wording"
)

const (
	streamSettingsTimeout = 20 * time.Second // for the streams of one account
	reviewTimeout         = time.Minute
)

// accessReview lists who can read, write or delete the messages on a subject or in a stream.
type accessReview struct {
	grantcheck.Review
	Warnings []string          `json:"warnings"`
	Invitees map[string]string `json:"invitees"` // by invite ID: see inviteeName

	// Until says when a user's access ends, or by when an invite must be used. It is keyed by the holder's name, and
	// lacks those who have no time limit.
	Until map[string]timeLimit `json:"until"`

	OffersAccess bool `json:"offers_access"` // an admin would get more definite answers with a grant of their own
}

type timeLimit struct {
	At          time.Time `json:"at"`
	IsRenewable bool      `json:"renewable"` // the user can extend it by signing in with single sign-on
}

// reviewRequest asks who can do something in an account.
type reviewRequest struct {
	Account  bus.AppAccount      `json:"account"`
	Question grantcheck.Question `json:"question"`
}

// reviewAccess answers the question in the request, like "unibusctl acl who-can". It changes nothing.
func reviewAccess(ctx context.Context, s *server, in reviewRequest) (any, error) {
	ctx, cancel := context.WithTimeout(ctx, reviewTimeout)
	defer cancel()
	if err := validateQuestion(in.Question); err != nil {
		return nil, err
	}

	// The API lists only a member's own grants, so it would look as if nobody else had access.
	me, err := s.API.Me(ctx)
	if err != nil {
		return nil, err
	}
	if !me.Role.MayInspect() {
		return nil, bus.E(bus.Forbidden, "only admins and auditors can see other users' access")
	}

	list, err := grantcheck.ReadAccounts(ctx, s.API, in.Account)
	if err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(list.Accounts, func(a bus.AppAccountInfo) bool { return a.Name == in.Account && a.Declared }) {
		return nil, bus.E(bus.NotFound, "no server has the account %s", in.Account)
	}

	streamsOf := func(account bus.AppAccountInfo) grantcheck.Streams {
		var subjects []string
		if account.Name == in.Account {
			subjects = []string{in.Question.Subject}
		}
		return s.loadStreamSettings(ctx, account, account.Declared && len(list.Missing) == 0, me.Grants, subjects)
	}
	inquiry, err := grantcheck.NewInquiry(grantcheck.Cluster{Accounts: list.Accounts, StreamsOf: streamsOf}, in.Account, in.Question)
	if err != nil {
		return nil, err
	}
	records, err := s.loadAccessRecords(ctx, inquiry)
	if err != nil {
		return nil, err
	}
	users, err := s.loadGrantedUsers(ctx, records.Grants)
	if err != nil {
		return nil, err
	}

	review := accessReview{Review: inquiry.Review(records), Warnings: reviewWarnings(inquiry, list.Missing), Invitees: map[string]string{}}
	review.Until = accessEnds(inquiry, users, records.Grants)
	review.OffersAccess = me.Role == bus.Admin && inquiry.Problem != nil && !hasGrant(me, in.Account)
	for _, invite := range records.Invites {
		if isInviteOpen(invite, records.Now) {
			review.Invitees[invite.ID] = inviteeName(invite)
			review.Until[invite.ID] = timeLimit{At: invite.ExpiresAt}
		}
	}
	return review, nil
}

// accessEnds returns, by username, the time after which a user no longer has the access in question. It leaves out those
// who keep it.
func accessEnds(inquiry *grantcheck.Inquiry, users []bus.UserInfo, grants []bus.GrantInfo) map[string]timeLimit {
	grantsOf := map[string][]bus.GrantInfo{}
	for _, g := range grants {
		grantsOf[g.NKey] = append(grantsOf[g.NKey], g)
	}

	ends := map[string]timeLimit{}
	for _, u := range users {
		if u.Status != bus.Active {
			continue
		}
		end := grantedUntil(inquiry, u.Handle, grantsOf[u.NKey])
		if u.ExpiresAt != nil && (end == nil || u.ExpiresAt.Before(*end)) {
			end = u.ExpiresAt
		}
		if end != nil {
			ends[string(u.Handle)] = timeLimit{At: *end, IsRenewable: u.Account != nil && end == u.ExpiresAt}
		}
	}
	return ends
}

// grantedUntil returns the time after which none of a user's grants gives the access in question, or nil if there is no
// such time. An expiry doesn't count if the permissions that follow it give the access too.
func grantedUntil(inquiry *grantcheck.Inquiry, user bus.Handle, grants []bus.GrantInfo) (end *time.Time) {
	var expiries []time.Time
	for _, g := range grants {
		for _, period := range periodsOf(g) {
			if period.ExpiresAt != nil {
				expiries = append(expiries, *period.ExpiresAt)
			}
		}
	}
	slices.SortFunc(expiries, time.Time.Compare)

	for _, at := range slices.Backward(expiries) {
		if inquiry.Answer(user, grantsAt(grants, at)).Verdict != grantcheck.No {
			break
		}
		end = &at
	}
	return end
}

// grantsAt returns the permissions that will apply at a future time.
func grantsAt(grants []bus.GrantInfo, at time.Time) grantcheck.Grants {
	future := grantcheck.Grants{}
	for _, g := range grants {
		periods := periodsOf(g)
		if i := slices.IndexFunc(periods, func(p bus.AccessPeriod) bool { return p.ExpiresAt == nil || p.ExpiresAt.After(at) }); i >= 0 {
			future[g.Account] = *periods[i].Rights
		}
	}
	return future
}

// validateQuestion returns an error unless q has a verb, and either a subject or the name of one stream.
func validateQuestion(q grantcheck.Question) error {
	switch {
	case !grantcheck.IsVerb(string(q.Verb)):
		return bus.E(bus.Invalid, "choose read, write or delete")
	case (q.Subject == "") == (q.Stream == ""):
		return bus.E(bus.Invalid, "enter either a subject or a stream")
	case q.Subject != "" && !streamclient.IsSubjectFilter(q.Subject):
		return bus.E(bus.Invalid, "%q is not a valid subject", q.Subject)
	case q.Stream != "" && !streamclient.IsName(q.Stream):
		return bus.E(bus.Invalid, "%q is not a valid stream name", q.Stream)
	}
	return nil
}

// reviewWarnings says why an answer may be misleading. silentNodes are the nodes that didn't list their accounts.
func reviewWarnings(inquiry *grantcheck.Inquiry, silentNodes []string) (warnings []string) {
	if warning := grantcheck.ForeignWildcardWarning(inquiry.Subject); warning != "" {
		warnings = append(warnings, warning)
	}
	if inquiry.Problem != nil {
		warnings = append(warnings, fmt.Sprintf(`can't read all stream settings (%s), so answers that depend on them are "possibly".`,
			wording.Printable(inquiry.Problem.Error())))
	}
	if len(silentNodes) > 0 {
		warnings = append(warnings, strings.Join(silentNodes, " and ")+" didn't respond, so any share that is only configured there isn't included.")
	}
	return warnings
}

// loadAccessRecords reads everything that can give somebody the access in question.
func (s *server) loadAccessRecords(ctx context.Context, inquiry *grantcheck.Inquiry) (grantcheck.Records, error) {
	r, err := inquiry.ReadRecords(ctx, s.API)
	if err != nil {
		return r, err
	}
	r.Now = s.now()
	r.Groups, err = s.loadGroups(ctx)
	return r, err
}

// loadGrantedUsers returns the users who have these grants.
func (s *server) loadGrantedUsers(ctx context.Context, grants []bus.GrantInfo) ([]bus.UserInfo, error) {
	var keys []bus.UserKey
	for _, g := range grants {
		k, err := bus.ParseUserKey(g.NKey)
		if err != nil {
			return nil, err
		}
		keys = append(keys, k)
	}
	return s.API.UsersByKey(ctx, keys)
}

// loadStreamSettings returns the names of an account's streams, and as many of their settings as the user's own grants
// let it read. hasAllNodes is true if every node answered the query that returned account.
func (s *server) loadStreamSettings(
	ctx context.Context, account bus.AppAccountInfo, hasAllNodes bool, ownGrants []bus.GrantInfo, subjects []string,
) grantcheck.Streams {
	ctx, cancel := context.WithTimeout(ctx, streamSettingsTimeout)
	defer cancel()

	streams := grantcheck.NamedStreams(account, hasAllNodes && len(account.Streams) == account.Usage.Streams)
	if i := slices.IndexFunc(ownGrants, func(g bus.GrantInfo) bool { return g.Account == account.Name }); i >= 0 {
		streams.ReadSettings(ctx, s.Bus, ownGrants[i], subjects)
	} else {
		streams.Problem = fmt.Errorf("you have no access to account %s yourself", account.Name)
	}
	if streams.Problem == nil {
		return streams
	}

	// The statistics need no grant. Without them, the answers that depend on counters remain "possibly".
	if list, _ := s.loadStreams(ctx, bus.AppFiguresQuery{Account: account.Name, Limit: protocol.MaxAppFigures}); list != nil {
		streams.RuleOutCounters(list.Streams)
	}
	return streams
}
