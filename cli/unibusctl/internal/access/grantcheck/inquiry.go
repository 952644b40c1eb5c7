package grantcheck

import (
	"cmp"
	"fmt"
	"slices"

	"unibus.internal/bus"
)

// Verb is something that a client does with messages.
type Verb string

// The verbs of a Question.
const (
	Read   Verb = "read"
	Write  Verb = "write"
	Delete Verb = "delete"
)

// IsVerb reports whether word is read, write or delete.
func IsVerb(word string) bool { return slices.Contains([]Verb{Read, Write, Delete}, Verb(word)) }

// Question asks about the messages on a subject or in a stream. Access to any one of those messages counts.
type Question struct {
	Verb    Verb   `json:"verb"`
	Subject string `json:"subject,omitempty"` // may contain wildcards
	Stream  string `json:"stream,omitempty"`
}

// String returns words such as "read stream ORDERS".
func (q Question) String() string {
	return string(q.Verb) + " " + cmp.Or(q.Subject, "stream "+q.Stream)
}

// Cluster is what an [Inquiry] needs to know about a cluster's application accounts.
type Cluster struct {
	// Accounts has the accounts that the caller can see, with their shares.
	Accounts []bus.AppAccountInfo

	// StreamsOf returns the streams of an account. An inquiry calls it once for the account in question, and once for
	// each account that the messages may be shared with.
	StreamsOf func(account bus.AppAccountInfo) Streams
}

// account returns the account called name. One that the caller can't see has only its name.
func (c Cluster) account(name bus.AppAccount) bus.AppAccountInfo {
	if i := slices.IndexFunc(c.Accounts, func(a bus.AppAccountInfo) bool { return a.Name == name }); i >= 0 {
		return c.Accounts[i]
	}
	return bus.AppAccountInfo{Name: name}
}

// shares returns each share of the accounts once.
func (c Cluster) shares() (shares []bus.AppShare) {
	for _, account := range c.Accounts {
		for _, s := range account.Shares {
			shares = append(shares, s.AppShare)
		}
	}
	slices.SortFunc(shares, bus.AppShare.Compare)
	return slices.Compact(shares)
}

// Grants are one user's permissions in each account that they can log in to.
type Grants map[bus.AppAccount]bus.AccountRights

// GrantsOf returns the permissions in one user's grants.
func GrantsOf(infos []bus.GrantInfo) Grants {
	grants := Grants{}
	for _, g := range infos {
		grants[g.Account] = g.AccountRights
	}
	return grants
}

// Inquiry is a question about one account, ready to be answered for many users.
type Inquiry struct {
	Question

	// Problem says why some of the stream or consumer settings that matter are unknown.
	Problem error

	cluster Cluster
	shares  []bus.AppShare
	streams map[bus.AppAccount]Streams // those that have been read

	home      *trace     // in the account in question
	crossings []crossing // the shares that lead to the messages, nearest first
}

// NewInquiry finds the subjects, streams and shares that carry the messages that q asks about, in the account called
// name. It fails if q is about a stream that is known not to exist.
func NewInquiry(cluster Cluster, name bus.AppAccount, q Question) (*Inquiry, error) {
	account := cluster.account(name)
	streams := cluster.StreamsOf(account)
	in := &Inquiry{
		Question: q, Problem: streams.Problem, cluster: cluster, shares: cluster.shares(),
		streams: map[bus.AppAccount]Streams{name: streams}, home: newTrace(q.Verb, account, streams),
	}

	if q.Stream == "" {
		in.home.record(in.home.locateSubject(q.Subject))
	} else {
		if _, exists := in.home.findStream(q.Stream); !exists {
			if streams.isComplete {
				return nil, bus.E(bus.NotFound, "account %s has no stream %s", name, q.Stream).WithHint("unibusctl stream list %s", name)
			}
			in.home.addStream(unknownStream(q.Stream))
		}
		in.home.stream = q.Stream
		in.home.record(in.home.locateStored(location{vertex{stage: stored, stream: q.Stream}, ">", Yes}))
	}

	in.followShares()
	return in, nil
}

// streamsOf returns the streams of an account that the messages may be shared with. It sets in.Problem if the account
// may have streams whose settings are unknown.
func (in *Inquiry) streamsOf(account bus.AppAccountInfo) Streams {
	if streams, isRead := in.streams[account.Name]; isRead {
		return streams
	}

	streams := in.cluster.StreamsOf(account)
	in.streams[account.Name] = streams
	if mayHaveStreams := len(streams.list) > 0 || !streams.isComplete; mayHaveStreams && streams.Problem != nil {
		in.Problem = cmp.Or(in.Problem, fmt.Errorf("in account %s, which a share leads to: %w", account.Name, streams.Problem))
	}
	return streams
}

// IsStored reports whether any stream of the account may hold the messages in question.
func (in *Inquiry) IsStored() bool { return len(in.home.holdingStreams) > 0 }

// Answer answers the question for a user. It considers their grants for other accounts too, because of shares.
func (in *Inquiry) Answer(user bus.Handle, grants Grants) (answer Answer) {
	if c, hasGrant := in.clientIn(in.home.account, user, grants); hasGrant {
		answer = in.home.answerClient(c)
	}

	for _, cr := range in.crossings {
		if answer.Verdict >= cr.account.Verdict { // this share can't give a more certain answer
			continue
		}
		if c, hasGrant := in.clientIn(cr.to, user, grants); hasGrant {
			answer.keepBest(cr.answerClient(c))
		}
	}
	return answer
}

// clientIn returns a client with the user's permissions in an account. hasGrant is false if they can't log in there.
func (in *Inquiry) clientIn(account bus.AppAccountInfo, user bus.Handle, grants Grants) (c client, hasGrant bool) {
	permissions, hasGrant := grants[account.Name]
	if !hasGrant {
		return c, false
	}

	c = newClient(permissions, user, account.StrictWildcards)
	c.hasOtherInbox = slices.ContainsFunc(in.inboxAccounts(account.Name), func(other bus.AppAccount) bool {
		_, hasOtherGrant := grants[other]
		return hasOtherGrant
	})
	return c, true
}

// inboxAccounts returns the accounts to which shares carry messages from the account called name. A user who has a
// grant there too could receive replies there.
func (in *Inquiry) inboxAccounts(name bus.AppAccount) (accounts []bus.AppAccount) {
	for _, s := range in.shares {
		if _, _, isInbound := subjectsOfShare(s, name); s.Involves(name) && s.Kind != bus.ShareConsumer && !isInbound {
			accounts = append(accounts, otherAccount(s, name))
		}
	}
	return accounts
}
