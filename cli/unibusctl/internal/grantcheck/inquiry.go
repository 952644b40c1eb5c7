package grantcheck

import (
	"cmp"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/wildcard"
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

// Verdict is ordered so that min means "and", and max means "or".
type Verdict int

// The verdicts. See the package comment for what they promise.
const (
	No Verdict = iota
	Possibly
	Yes
)

func (v Verdict) String() string { return [...]string{"no", "possibly", "yes"}[v] }

// MarshalText returns the verdict as a word.
func (v Verdict) MarshalText() ([]byte, error) { return []byte(v.String()), nil }

func yesIf(condition bool) Verdict {
	if condition {
		return Yes
	}
	return No
}

func sureIf(condition bool) Verdict { return max(Possibly, yesIf(condition)) }

// Answer is a verdict with one way to do it.
type Answer struct {
	Verdict Verdict `json:"answer"`
	How     string  `json:"how,omitempty"` // completes "by ..."
}

// consider records a way that needs all the conditions, unless an earlier way is at least as certain.
func (a *Answer) consider(how string, conditions ...Verdict) {
	if v := slices.Min(conditions); v > a.Verdict {
		*a = Answer{v, how}
	}
}

// Inquiry is a question about one account, ready to be answered for many grants.
type Inquiry struct {
	Question
	account bus.AppAccountInfo
	flow    flow

	entrances  []location // where the messages in question come from
	subjects   []location // the core NATS subjects that carry them
	stores     []store    // the streams that hold them
	hasUnknown bool       // a stream with unknown settings could copy them from or to anywhere
}

// store is the part of a stream that holds the messages in question.
type store struct {
	stream
	subject   string
	certainty Verdict

	// The entrances of subject, and of the whole stream. They are only set for Delete.
	entrances, allEntrances []location
}

// NewInquiry finds the messages that q is about. It fails if q is about a stream that is known not to exist.
func NewInquiry(account bus.AppAccountInfo, streams Streams, q Question) (*Inquiry, error) {
	list := slices.Clone(streams.list)
	if q.Stream != "" && !slices.ContainsFunc(list, func(s stream) bool { return s.Name == q.Stream }) {
		if streams.isListed {
			return nil, bus.E(bus.NotFound, "account %s has no stream %s", account.Name, q.Stream).WithHint("unibusctl stream list %s", account.Name)
		}
		list = append(list, unknownStream(q.Stream))
	}
	if !streams.isListed {
		list = append(list, unknownStream(anyName))
	}
	in := &Inquiry{Question: q, account: account}
	byName := map[string]stream{}
	for _, s := range list {
		byName[s.Name] = s
		in.flow = append(in.flow, s.links()...)
		in.hasUnknown = in.hasUnknown || !s.isKnown
	}
	seen := map[location]bool{}
	for _, l := range in.locate(list) {
		switch {
		case seen[l]:
		case l.stage == published:
			in.subjects = append(in.subjects, l)
		case l.stage == stored:
			s := store{stream: byName[l.stream], subject: l.subject, certainty: l.certainty}
			if q.Verb == Delete {
				s.entrances = in.flow.entrances(l)
				s.allEntrances = in.flow.entrances(location{l.node, ">", Yes})
			}
			in.stores = append(in.stores, s)
		}
		seen[l] = true
	}
	return in, nil
}

// locate sets in.entrances, and returns the locations to which the verb applies.
func (in *Inquiry) locate(streams []stream) (found []location) {
	if in.Stream != "" {
		whole := location{node{stage: stored, stream: in.Stream}, ">", Yes}
		in.entrances = in.flow.entrances(whole)
		if in.Verb != Read {
			return []location{whole}
		}
		found = append(in.flow.copiesOf(whole), in.flow.follow(in.entrances...)...)
	} else {
		found = in.locateSubject(streams)
	}
	for _, s := range streams {
		if !s.isKnown {
			found = append(found, location{s.node(), ">", Possibly})
		}
	}
	return found
}

func (in *Inquiry) locateSubject(streams []stream) []location {
	targets := []location{{subject: in.Subject, certainty: Yes}}
	found := in.flow.follow(targets...)
	for _, s := range streams {
		here := location{s.node(), in.Subject, Yes}
		targets = append(targets, here)
		if slices.Contains(s.holds, in.Subject) {
			found = append(found, in.flow.copiesOf(here)...)
		}
	}
	in.entrances = in.flow.entrances(targets...)
	for i, l := range in.entrances {
		if l.stage == external { // we can't see which subjects that stream has
			in.entrances[i].certainty = Possibly
		}
	}
	for _, l := range in.flow.follow(in.entrances...) {
		// Reading a message under its former subject reveals it, but deleting it there leaves the copy.
		if in.Verb == Read || wildcard.Overlaps(l.subject, in.Subject) {
			found = append(found, l)
		}
	}
	return found
}

// IsStored reports whether any stream may hold the messages in question.
func (in *Inquiry) IsStored() bool { return len(in.stores) > 0 }

// Answer answers the question for a user with these permissions.
func (in *Inquiry) Answer(user bus.Handle, rights bus.AccountRights) Answer {
	return in.answerClient(newClient(rights, user, in.account.StrictWildcards))
}

func (in *Inquiry) answerClient(c client) Answer {
	switch in.Verb {
	case Read:
		return in.answerRead(c)
	case Write:
		return in.answerWrite(c)
	}
	return in.answerDelete(c)
}
