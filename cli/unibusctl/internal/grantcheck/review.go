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

// Review answers the question for everyone in the records.
func (in *Inquiry) Review(records Records) Review {
	r := Review{Holders: []Holder{}, Notes: []string{}}
	in.reviewUsers(&r, records)
	for _, g := range records.Groups {
		r.add(Holder{Kind: "group", Name: g.Group, Answer: in.answerForNewUsers(g.Accounts, "*")})
	}
	for _, i := range records.Invites {
		usernames, isUsedUp := cmp.Or(string(i.Handle), "*"), false
		if i.Reusable != nil {
			usernames = i.Reusable.Handles
			isUsedUp = i.Uses >= i.Reusable.MaxUses && i.Reusable.ReclaimAfter == 0 // reclaiming a username takes no use
		}
		if i.Status == bus.InviteOpen && i.Dead == "" && records.Now.Before(i.ExpiresAt) && !isUsedUp {
			r.add(Holder{Kind: "invite", Name: i.ID, Answer: in.answerForNewUsers(i.Accounts, usernames)})
		}
	}
	in.reviewShares(&r, records.Shares)

	overhears := func(h Holder) bool { return h.How == byOverhearing }
	slices.SortStableFunc(r.Holders, func(x, y Holder) int {
		return cmp.Or(cmp.Compare(y.Verdict, x.Verdict), cmp.Compare(yesIf(overhears(x)), yesIf(overhears(y))),
			cmp.Compare(y.Kind, x.Kind), cmp.Compare(x.Name, y.Name))
	})
	if slices.ContainsFunc(r.Holders, overhears) {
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

func (in *Inquiry) reviewUsers(r *Review, records Records) {
	account := in.account.Name
	hasExpired := map[string]bool{}
	for _, u := range records.Users {
		hasExpired[u.NKey] = u.ExpiresAt != nil && !u.ExpiresAt.After(records.Now)
	}
	tokens, workloads := map[string]int{}, map[string]int{}
	isLeaf := map[string]bool{}
	for _, t := range records.Tokens {
		switch {
		case t.Account != account || t.Ended != "":
		case t.Leaf:
			isLeaf[t.NKey] = in.account.Leaves != nil
		default:
			tokens[t.NKey]++
		}
	}
	for _, w := range records.Workloads {
		if w.Account == account && w.Ended == "" {
			workloads[w.NKey]++
		}
	}
	var inactive, later []string
	for _, g := range records.Grants {
		if g.Account != account {
			continue
		}
		name, answer := string(g.Handle), in.Answer(g.Handle, g.AccountRights)
		switch {
		case answer.Verdict == No:
			if in.gainsAccessLater(g) {
				later = append(later, name)
			}
		case g.Status != bus.Active || hasExpired[g.NKey]:
			inactive = append(inactive, name)
		default:
			r.add(Holder{"user", name, answer, tokens[g.NKey], workloads[g.NKey]})
			if isLeaf[g.NKey] && g.Mode == bus.AccountFull { // with less, the leaf node can't connect
				r.add(Holder{Kind: "leaf", Name: name, Answer: Answer{answer.Verdict, "connecting to this leaf node (anyone at its site)"}})
			}
		}
	}
	if slices.Sort(inactive); len(inactive) > 0 {
		r.note("These suspended or expired users may get access if they become active again: %s.", strings.Join(inactive, ", "))
	}
	if slices.Sort(later); len(later) > 0 {
		r.note("These users may get access when their temporary permissions expire: %s.", strings.Join(later, ", "))
	}
}

func (in *Inquiry) gainsAccessLater(g bus.GrantInfo) bool {
	for next := g.Afterwards; next != nil; next = next.Afterwards {
		if in.Answer(g.Handle, next.AccountRights).Verdict != No {
			return true
		}
	}
	return false
}

// answerForNewUsers answers for a group or invite, whose permissions may depend on the username. usernames is a single name,
// or a prefix followed by *.
func (in *Inquiry) answerForNewUsers(granted []bus.AccountAccess, usernames string) Answer {
	i := slices.IndexFunc(granted, func(a bus.AccountAccess) bool { return a.Account == in.account.Name })
	if i < 0 {
		return Answer{}
	}
	rights := granted[i].AccountRights
	prefix, isPattern := strings.CutSuffix(usernames, "*")
	if !isPattern {
		return in.Answer(bus.Handle(usernames), rights.For(bus.Handle(usernames)))
	}
	a := in.Answer(bus.HandlePlaceholder, rights)
	for _, user := range in.usernamesToTry(rights) {
		if a.Verdict == No && strings.HasPrefix(string(user), prefix) {
			named := in.Answer(user, rights.For(user))
			a.consider(fmt.Sprintf("%s, with the username %s", named.How, user), Possibly, named.Verdict)
		}
	}
	return a
}

// usernamesToTry returns the usernames that turn {handle} into part of a relevant subject, stream name or consumer name.
func (in *Inquiry) usernamesToTry(rights bus.AccountRights) (users []bus.Handle) {
	var names []string
	locations := slices.Concat(in.subjects, in.entrances)
	for _, s := range in.stores {
		names = append(names, s.Name, s.subject)
		locations = append(locations, s.allEntrances...)
		for _, k := range s.consumers {
			names = append(names, k.Name, k.Config.DeliverSubject)
		}
	}
	for _, l := range locations {
		names = append(names, l.subject)
	}
	tokensOf := func(subjects []string) []string {
		return slices.Compact(slices.Sorted(strings.SplitSeq(strings.Join(subjects, "."), ".")))
	}
	publish, subscribe := rights.Permissions()
	for _, form := range tokensOf(slices.Concat(publish.Allow, allowedSubjects(subscribe))) {
		start := strings.Index(form, bus.HandlePlaceholder)
		if start < 0 {
			continue
		}
		for _, token := range tokensOf(names) {
			for end := start + 1; end <= len(token); end++ {
				if strings.ReplaceAll(form, bus.HandlePlaceholder, token[start:end]) != token {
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
