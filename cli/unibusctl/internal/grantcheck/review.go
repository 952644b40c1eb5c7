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
	Users     []bus.UserInfo
	Grants    []bus.GrantInfo
	Tokens    []bus.LoginTokenInfo
	Workloads []bus.WorkloadInfo
	Groups    []bus.SSOGroup
	Invites   []bus.InviteInfo
	Shares    []bus.AppShare
}

// Holder is a user, or something through which other people get access.
type Holder struct {
	Kind string `json:"kind"` // user, leaf, group, invite or account
	Name string `json:"name"`
	Answer
	Tokens    int `json:"tokens,omitempty"`
	Workloads int `json:"workload_logins,omitempty"`
}

// Review lists everyone whose answer is Yes or Possibly.
type Review struct {
	Holders []Holder `json:"who"`
	Notes   []string `json:"notes"`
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

	in.reviewShares(&r, records.Shares)

	// List the most certain holders first. Within each verdict, those who can only overhear other clients' replies come
	// last.
	onlyOverhears := func(h Holder) bool { return h.How == byOverhearing }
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

// reviewUsers adds to r the users whose grant for the account gives the access in question, and their leaf nodes. Users
// who are inactive, or would get access only later, are mentioned in notes instead.
func (in *Inquiry) reviewUsers(r *Review, records Records) {
	account := in.account.Name
	hasExpired := map[string]bool{}
	for _, u := range records.Users {
		hasExpired[u.NKey] = u.ExpiresAt != nil && !u.ExpiresAt.After(records.Now)
	}

	// Count each user's valid login tokens and workload logins for this account, by the user's nkey.
	tokenCounts, workloadCounts := map[string]int{}, map[string]int{}
	hasLeafToken := map[string]bool{}
	for _, t := range records.Tokens {
		switch {
		case t.Account != account || t.Ended != "": // for another account, or no longer valid
		case t.Leaf:
			hasLeafToken[t.NKey] = in.account.Leaves != nil // Leaves is nil if the account accepts no leaf nodes
		default:
			tokenCounts[t.NKey]++
		}
	}
	for _, w := range records.Workloads {
		if w.Account == account && w.Ended == "" {
			workloadCounts[w.NKey]++
		}
	}

	var inactive, gainLater []string
	for _, g := range records.Grants {
		if g.Account != account {
			continue
		}
		name, answer := string(g.Handle), in.Answer(g.Handle, g.AccountRights)
		switch {
		case answer.Verdict == No:
			if in.gainsAccessLater(g) {
				gainLater = append(gainLater, name)
			}
		case g.Status != bus.Active || hasExpired[g.NKey]:
			inactive = append(inactive, name)
		default:
			r.add(Holder{"user", name, answer, tokenCounts[g.NKey], workloadCounts[g.NKey]})
			if hasLeafToken[g.NKey] && g.Mode == bus.AccountFull { // a leaf node can't connect with less than full access
				r.add(Holder{
					Kind: "leaf", Name: name,
					Answer: Answer{answer.Verdict, "connecting to this leaf node (anyone at its site)"},
				})
			}
		}
	}

	if slices.Sort(inactive); len(inactive) > 0 {
		r.note("These suspended or expired users may get access if they become active again: %s.", strings.Join(inactive, ", "))
	}
	if slices.Sort(gainLater); len(gainLater) > 0 {
		r.note("These users may get access when their temporary permissions expire: %s.", strings.Join(gainLater, ", "))
	}
}

// gainsAccessLater reports whether any of the grants that take over when g expires gives the access in question.
func (in *Inquiry) gainsAccessLater(g bus.GrantInfo) bool {
	for next := g.Afterwards; next != nil; next = next.Afterwards {
		if in.Answer(g.Handle, next.AccountRights).Verdict != No {
			return true
		}
	}
	return false
}

// answerForNewUsers answers the question for the users that a group or invite would admit with the granted permissions,
// which may depend on the username. usernames is a single name, or a prefix followed by *.
func (in *Inquiry) answerForNewUsers(granted []bus.AccountAccess, usernames string) Answer {
	i := slices.IndexFunc(granted, func(a bus.AccountAccess) bool { return a.Account == in.account.Name })
	if i < 0 {
		return Answer{}
	}

	permissions := granted[i].AccountRights
	prefix, isPattern := strings.CutSuffix(usernames, "*")
	if !isPattern {
		return in.Answer(bus.Handle(usernames), permissions.For(bus.Handle(usernames)))
	}

	// Ask for a generic username first. If that gives no access, a specially chosen username still might.
	answer := in.Answer(bus.HandlePlaceholder, permissions)
	for _, user := range in.usernamesToTry(permissions) {
		if answer.Verdict == No && strings.HasPrefix(string(user), prefix) {
			userAnswer := in.Answer(user, permissions.For(user))
			answer.keepBest(fmt.Sprintf("%s, with the username %s", userAnswer.How, user), Possibly, userAnswer.Verdict) // only Possibly, because the user would have to choose that name
		}
	}
	return answer
}

// usernamesToTry returns the usernames that could give access under permissions that contain the {handle} placeholder
// for the username. For example, if the permission is orders.{handle} and the messages are on orders.eu, it returns
// "eu".
func (in *Inquiry) usernamesToTry(permissions bus.AccountRights) (users []bus.Handle) {
	// Collect the subjects, stream names and consumer names that matter for the question.
	var names []string
	locations := slices.Concat(in.subjects, in.entryPoints)
	for _, s := range in.holdingStreams {
		names = append(names, s.Name, s.subject)
		locations = append(locations, s.streamEntryPoints...)
		for _, consumer := range s.consumers {
			names = append(names, consumer.Name, consumer.Config.DeliverSubject)
		}
	}
	for _, l := range locations {
		names = append(names, l.subject)
	}

	distinctTokens := func(subjects []string) []string {
		return slices.Compact(slices.Sorted(strings.SplitSeq(strings.Join(subjects, "."), ".")))
	}

	// For each permission token with the placeholder, find the usernames that turn it into a token of those names. The
	// username would begin where the placeholder does, so try each possible end.
	publish, subscribe := permissions.Permissions()
	for _, permissionToken := range distinctTokens(slices.Concat(publish.Allow, allowedSubjects(subscribe))) {
		start := strings.Index(permissionToken, bus.HandlePlaceholder)
		if start < 0 {
			continue
		}
		for _, token := range distinctTokens(names) {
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
