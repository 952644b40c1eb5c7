package grantcheck

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
)

// Records are the access records of a cluster. They may include other accounts.
type Records struct {
	Now       time.Time
	Grants    []bus.GrantInfo
	Tokens    []bus.LoginTokenInfo
	Workloads []bus.WorkloadInfo
	Groups    []bus.SSOGroup
	Invites   []bus.InviteInfo
}

// Holder is a user, or something through which other people get access.
type Holder struct {
	Kind string `json:"kind" doc:"One of user, group, invite, leaf and account."`
	Name string `json:"name"`
	Answer
	Tokens    int `json:"tokens,omitempty"`
	Workloads int `json:"workload_logins,omitempty"`
}

// Review lists everyone whose answer is Yes or Possibly.
type Review struct {
	Holders []Holder `json:"who" doc:"Everyone who has, or may have, the access."`
	Notes   []string `json:"notes" doc:"Sentences about access that the list doesn't cover."`
}

func (r *Review) add(h Holder) {
	if h.Verdict != No && !slices.Contains(r.Holders, h) {
		r.Holders = append(r.Holders, h)
	}
}

func (r *Review) note(format string, args ...any) {
	r.Notes = append(r.Notes, fmt.Sprintf(format, args...))
}

// Review answers the question for every user, single sign-on group, usable invite and other account in the records. It
// returns those who have or may have access, with notes on the limits of the answer.
func (in *Inquiry) Review(records Records) Review {
	r := Review{Holders: []Holder{}, Notes: []string{}}
	in.reviewUsers(&r, records)
	for _, g := range records.Groups {
		r.add(Holder{Kind: "group", Name: g.Group, Answer: in.answerForNewUsers(g.Accounts, "*" /* any username */)})
	}

	for _, invite := range records.Invites {
		usernames, isUsedUp := cmp.Or(string(invite.Handle), "*"), false
		if invite.Reusable != nil {
			usernames = invite.Reusable.Handles
			isUsedUp = invite.Uses >= invite.Reusable.MaxUses && invite.Reusable.ReclaimAfter == 0 // reclaiming a username takes no use
		}
		if invite.Status == bus.InviteOpen && invite.Dead == "" && records.Now.Before(invite.ExpiresAt) && !isUsedUp { // Dead says why an invite no longer works
			r.add(Holder{Kind: "invite", Name: invite.ID, Answer: in.answerForNewUsers(invite.Accounts, usernames)})
		}
	}

	for _, cr := range in.crossings {
		if cr.to.Name != in.home.account.Name { // shares can lead back to where they started
			r.add(cr.holder())
		}
	}

	// List the most certain holders first. Within each verdict, those who can only overhear other clients' replies come
	// last.
	onlyOverhears := func(h Holder) bool { return h.How == overhearingHow }
	slices.SortStableFunc(r.Holders, func(x, y Holder) int {
		return cmp.Or(cmp.Compare(y.Verdict, x.Verdict), cmp.Compare(yesIf(onlyOverhears(x)), yesIf(onlyOverhears(y))),
			cmp.Compare(y.Kind, x.Kind), cmp.Compare(x.Name, y.Name))
	})

	if slices.ContainsFunc(r.Holders, onlyOverhears) {
		r.note("Replies contain the messages that other clients fetch. A private inbox hides them from a user: unibusctl help account-rights")
	}
	if !in.IsStored() && in.Verb != Write {
		r.note("No stream stores %s at the moment.", in.Subject)
	}
	r.note("In addition, admins can give themselves access, and operators and backup logins can reach every stream.")
	if in.Verb == Delete {
		r.note("Anyone who can write to a stream with a size limit may also push out old messages by filling it.")
	}
	if in.Verb != Read {
		r.note("A malicious user of this account may also be able to overwrite data by choosing a reply or delivery subject.")
	}
	return r
}

// login identifies a user in one account.
type login struct {
	nkey    string
	account bus.AppAccount
}

// loginCounts says which valid credentials a user has for an account, apart from their key.
type loginCounts struct {
	tokens, workloads int
	hasLeafToken      bool
}

func countLogins(records Records) map[login]loginCounts {
	counts := map[login]loginCounts{}
	for _, t := range records.Tokens {
		count := counts[login{t.NKey, t.Account}]
		switch {
		case t.Ended != "": // no longer valid
		case t.Leaf:
			count.hasLeafToken = true
		default:
			count.tokens++
		}
		counts[login{t.NKey, t.Account}] = count
	}

	for _, w := range records.Workloads {
		if w.Ended == "" {
			count := counts[login{w.NKey, w.Account}]
			count.workloads++
			counts[login{w.NKey, w.Account}] = count
		}
	}
	return counts
}

// reviewUsers adds to r the users whose grants give the access in question, and their leaf nodes. Users who are
// inactive, or would get access only later, are mentioned in notes instead.
func (in *Inquiry) reviewUsers(r *Review, records Records) {
	grantsByKey := map[string][]bus.GrantInfo{}
	for _, g := range records.Grants {
		grantsByKey[g.NKey] = append(grantsByKey[g.NKey], g)
	}
	logins := countLogins(records)

	var inactive, gainLater []string
	for nkey, grants := range grantsByKey {
		user := grants[0].Handle
		answer := in.Answer(user, GrantsOf(grants))
		switch {
		case answer.Verdict == No:
			if in.gainsAccessLater(grants) {
				gainLater = append(gainLater, string(user))
			}
		case grants[0].Status != bus.Active || grants[0].UserExpired:
			inactive = append(inactive, string(user))
		default:
			count := logins[login{nkey, cmp.Or(answer.Through, in.home.account.Name)}]
			r.add(Holder{"user", string(user), answer, count.tokens, count.workloads})
			r.add(Holder{Kind: "leaf", Name: string(user), Answer: in.answerForLeaf(grants, logins)})
		}
	}

	slices.Sort(inactive)
	slices.Sort(gainLater)
	if len(inactive) > 0 {
		r.note("These suspended or expired users may get access if they become active again: %s.", strings.Join(inactive, ", "))
	}
	if len(gainLater) > 0 {
		r.note("These users may get access when their temporary permissions expire: %s.", strings.Join(gainLater, ", "))
	}
}

// answerForLeaf answers the question for the clients of the leaf nodes that log in as the user who has these grants.
func (in *Inquiry) answerForLeaf(grants []bus.GrantInfo, logins map[login]loginCounts) (answer Answer) {
	for _, g := range grants {
		// A leaf node can't connect with less than full access.
		mayLink := g.Mode == bus.AccountFull && in.cluster.account(g.Account).Leaves != nil
		if mayLink && logins[login{g.NKey, g.Account}].hasLeafToken {
			site := in.Answer(g.Handle, Grants{g.Account: g.AccountRights})
			answer.keepBest(Answer{Verdict: site.Verdict, How: "connecting to this leaf node (anyone at its site)", Through: site.Through})
		}
	}
	return answer
}

// gainsAccessLater reports whether any of the grants that take over when a user's grants expire gives the access in
// question.
func (in *Inquiry) gainsAccessLater(grants []bus.GrantInfo) bool {
	for _, g := range grants {
		for next := g.Afterwards; next != nil; next = next.Afterwards {
			if in.Answer(g.Handle, Grants{g.Account: next.AccountRights}).Verdict != No {
				return true
			}
		}
	}
	return false
}

// answerForNewUsers answers the question for the users that a group or invite would admit with the granted permissions,
// which may depend on the username. usernames is a single name, or a prefix followed by *.
func (in *Inquiry) answerForNewUsers(granted []bus.AccountAccess, usernames string) Answer {
	answerFor := func(user bus.Handle) Answer {
		grants := Grants{}
		for _, g := range granted {
			grants[g.Account] = g.AccountRights
			if user != bus.HandlePlaceholder {
				grants[g.Account] = g.For(user)
			}
		}
		return in.Answer(user, grants)
	}

	prefix, isPattern := strings.CutSuffix(usernames, "*")
	if !isPattern {
		return answerFor(bus.Handle(usernames))
	}

	// Ask for a generic username first. If that gives no access, a specially chosen username still might.
	answer := answerFor(bus.HandlePlaceholder)
	for _, g := range granted {
		for _, user := range in.usernamesToTry(g.AccountRights) {
			if answer.Verdict == No && strings.HasPrefix(string(user), prefix) {
				// This is only Possibly, because the user would have to choose that name.
				way := answerFor(user)
				answer.keepBest(way.as(fmt.Sprintf("%s, with the username %s", way.How, user)), Possibly)
			}
		}
	}
	return answer
}

// relevantNames returns the subjects, stream names and consumer names that matter for the question, in any account.
func (in *Inquiry) relevantNames() (names []string) {
	traces := []*trace{in.home}
	for _, cr := range in.crossings {
		for _, linked := range cr.traces {
			traces = append(traces, linked.trace)
		}
	}

	for _, t := range traces {
		names = append(names, t.relevantSubjects()...)
		for _, s := range t.holdingStreams {
			names = append(names, s.Name, s.subject)
			for _, consumer := range s.consumers {
				names = append(names, consumer.Name)
			}
		}
	}
	return names
}

// usernamesToTry returns the usernames that could give access under permissions that contain the {handle} placeholder
// for the username. For example, if the permission is orders.{handle} and the messages are on orders.eu, it returns
// "eu".
func (in *Inquiry) usernamesToTry(permissions bus.AccountRights) (users []bus.Handle) {
	distinctTokens := func(subjects []string) []string {
		return slices.Compact(slices.Sorted(strings.SplitSeq(strings.Join(subjects, "."), ".")))
	}

	// For each permission token with the placeholder, find the usernames that turn it into a token of a relevant name.
	// The username would begin where the placeholder does, so try each possible end.
	publish, subscribe := permissions.Permissions()
	for _, permissionToken := range distinctTokens(slices.Concat(publish.Allow, allowedSubjects(subscribe))) {
		start := strings.Index(permissionToken, bus.HandlePlaceholder)
		if start < 0 {
			continue
		}
		for _, token := range distinctTokens(in.relevantNames()) {
			for end := start + 1; end <= len(token); end++ {
				if strings.ReplaceAll(permissionToken, bus.HandlePlaceholder, token[start:end]) != token {
					continue
				}
				if user, err := bus.ParseHandle(token[start:end]); err == nil {
					users = append(users, user)
				}
			}
		}
	}
	return users
}
