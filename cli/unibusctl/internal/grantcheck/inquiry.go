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

// yesOrPossibly returns Yes if condition is true, and otherwise Possibly.
func yesOrPossibly(condition bool) Verdict { return max(Possibly, yesIf(condition)) }

// Answer is a verdict with one way to do it.
type Answer struct {
	Verdict Verdict `json:"answer"`
	How     string  `json:"how,omitempty"` // completes "by ..."
}

// keepBest offers how as one way to do something. That way needs all the conditions, so it is as certain as the weakest
// of them. It replaces a only if it is more certain than a.
func (a *Answer) keepBest(how string, conditions ...Verdict) {
	if v := slices.Min(conditions); v > a.Verdict {
		*a = Answer{v, how}
	}
}

// Inquiry is a question about one account, ready to be answered for many grants.
type Inquiry struct {
	Question
	account bus.AppAccountInfo
	flow    flow

	entryPoints      []location   // where the messages in question are published, or enter the account
	subjects         []location   // the core NATS subjects that carry them
	holdingStreams   []streamPart // the streams that hold them
	hasUnknownStream bool         // a stream with unknown settings could copy them from or to anywhere
}

// streamPart is the part of a stream that holds the messages in question.
type streamPart struct {
	stream
	subject   string
	certainty Verdict

	// Where the messages on subject come from, and where those of the whole stream come from. Both are set only for
	// Delete.
	subjectEntryPoints, streamEntryPoints []location
}

// NewInquiry finds the subjects and streams that carry the messages that q asks about, so that q can be answered for
// many grants. It fails if q is about a stream that is known not to exist.
func NewInquiry(account bus.AppAccountInfo, streams Streams, q Question) (*Inquiry, error) {
	// Use placeholders for streams that may exist but couldn't be listed.
	allStreams := slices.Clone(streams.list)
	if q.Stream != "" && !slices.ContainsFunc(allStreams, func(s stream) bool { return s.Name == q.Stream }) {
		if streams.isComplete {
			return nil, bus.E(bus.NotFound, "account %s has no stream %s", account.Name, q.Stream).
				WithHint("unibusctl stream list %s", account.Name)
		}
		allStreams = append(allStreams, unknownStream(q.Stream))
	}
	if !streams.isComplete {
		allStreams = append(allStreams, unknownStream(wildcardName))
	}

	// Build the graph of how messages flow between subjects and streams.
	in := &Inquiry{Question: q, account: account}
	byName := map[string]stream{}
	for _, s := range allStreams {
		byName[s.Name] = s
		in.flow = append(in.flow, s.links()...)
		in.hasUnknownStream = in.hasUnknownStream || !s.isKnown
	}

	// Sort the locations of the messages into core NATS subjects and parts of streams.
	seen := map[location]bool{}
	for _, loc := range in.locate(allStreams) {
		switch {
		case seen[loc]: // duplicate
		case loc.stage == published:
			in.subjects = append(in.subjects, loc)
		case loc.stage == stored:
			part := streamPart{stream: byName[loc.stream], subject: loc.subject, certainty: loc.certainty}
			if q.Verb == Delete {
				part.subjectEntryPoints = in.flow.entryPoints(loc)
				part.streamEntryPoints = in.flow.entryPoints(location{loc.vertex, ">", Yes})
			}
			in.holdingStreams = append(in.holdingStreams, part)
		}
		seen[loc] = true
	}
	return in, nil
}

// locate returns the locations of the messages that the question asks about. It also sets in.entryPoints to where those
// messages come from.
func (in *Inquiry) locate(streams []stream) (locations []location) {
	if in.Stream != "" {
		wholeStream := location{vertex{stage: stored, stream: in.Stream}, ">", Yes}
		in.entryPoints = in.flow.entryPoints(wholeStream)
		if in.Verb != Read {
			return []location{wholeStream}
		}

		// A stream's messages can also be read from its copies, and on their way in.
		locations = append(in.flow.copiesOf(wholeStream), in.flow.reachableFrom(in.entryPoints...)...)
	} else {
		locations = in.locateSubject(streams)
	}

	// A stream with unknown settings could hold the messages too.
	for _, s := range streams {
		if !s.isKnown {
			locations = append(locations, location{s.storedVertex(), ">", Possibly})
		}
	}
	return locations
}

// locateSubject returns every place where the messages on in.Subject can be found. A location is a subject on core NATS
// or in a stream, with how certain we are of it. It also sets in.entryPoints to where those messages originate.
//
// Transforms can rename messages on their way. Say that a stream captures "raw.a" and stores it as "clean.a". Asked
// about "clean.a", this must also find "raw.a", where a subscriber sees the same messages.
func (in *Inquiry) locateSubject(streams []stream) []location {
	// First, follow the messages that are published on the subject itself, on core NATS.
	underSubject := []location{{subject: in.Subject, certainty: Yes}}
	found := in.flow.reachableFrom(underSubject...)

	// Second, add the streams that already store messages under the subject, and those that copy from them.
	for _, s := range streams {
		inStream := location{s.storedVertex(), in.Subject, Yes}
		underSubject = append(underSubject, inStream)
		if slices.Contains(s.storedSubjects, in.Subject) {
			found = append(found, in.flow.copiesOf(inStream)...)
		}
	}

	// Third, go backward to where messages that end up under the subject originate, such as "raw.a".
	in.entryPoints = in.flow.entryPoints(underSubject...)
	for i, l := range in.entryPoints {
		if l.stage == external { // a stream of another account or domain, whose subjects we can't see
			in.entryPoints[i].certainty = Possibly
		}
	}

	// Finally, go forward from there, to find those messages under all of their other names.
	for _, l := range in.flow.reachableFrom(in.entryPoints...) {
		// Another name matters only for reading. For example, deleting "raw.a" from one stream leaves "clean.a" in the
		// other.
		if in.Verb == Read || wildcard.Overlaps(l.subject, in.Subject) {
			found = append(found, l)
		}
	}
	return found
}

// IsStored reports whether any stream may hold the messages in question.
func (in *Inquiry) IsStored() bool { return len(in.holdingStreams) > 0 }

// Answer answers the question for a user with these permissions.
func (in *Inquiry) Answer(user bus.Handle, permissions bus.AccountRights) Answer {
	return in.answerClient(newClient(permissions, user, in.account.StrictWildcards))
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
