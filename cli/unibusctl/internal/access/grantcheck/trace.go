package grantcheck

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
)

// trace records where the messages in question are within one account.
type trace struct {
	verb    Verb
	stream  string // set if the question is about a whole stream
	account bus.AppAccountInfo
	flow    flow

	streams          []stream
	hasUnknownStream bool // a stream with unknown settings could copy the messages from or to anywhere

	entryPoints    []location   // where the messages are published, or enter the account
	subjects       []location   // the core NATS subjects that carry them
	holdingStreams []streamPart // the streams that hold them
}

// streamPart is the part of a stream that holds the messages in question.
type streamPart struct {
	stream
	subject   string
	certainty Verdict
	isGuessed bool // the stream is listed only because its settings are unknown

	// Where the messages on subject come from, and where those of the whole stream come from. Both are set only for
	// Delete, and for a stream of counters.
	subjectEntryPoints, streamEntryPoints []location
}

// String names the stream, unless nothing suggests that it holds the messages.
func (s streamPart) String() string {
	if s.isGuessed {
		return unknownStream(wildcardName).String()
	}
	return s.stream.String()
}

// newTrace builds the graph of how messages flow between an account's subjects and streams. The caller then finds the
// messages in question, and passes their locations to record.
func newTrace(verb Verb, account bus.AppAccountInfo, streams Streams) *trace {
	t := &trace{verb: verb, account: account}
	for _, s := range streams.list {
		t.addStream(s)
	}
	if !streams.isComplete { // a placeholder for the streams that couldn't be listed
		t.addStream(unknownStream(wildcardName))
	}
	return t
}

func (t *trace) addStream(s stream) {
	t.streams = append(t.streams, s)
	t.flow = append(t.flow, s.links()...)
	t.hasUnknownStream = t.hasUnknownStream || !s.isKnown
}

func (t *trace) findStream(name string) (_ stream, exists bool) {
	i := slices.IndexFunc(t.streams, func(s stream) bool { return s.Name == name })
	if i < 0 {
		return stream{}, false
	}
	return t.streams[i], true
}

// record sorts the locations of the messages in question into core NATS subjects and parts of streams.
func (t *trace) record(locations []location) {
	// A stream with unknown settings could hold the messages too. That doesn't help to write to or delete from another stream.
	concernsOneStream := t.stream != "" && t.verb != Read
	for _, s := range t.streams {
		if !s.isKnown && !concernsOneStream {
			locations = append(locations, location{s.storedVertex(), ">", Possibly})
		}
	}

	seen := map[location]bool{}
	for _, loc := range locations {
		switch {
		case seen[loc]: // duplicate
		case loc.stage == published:
			t.subjects = append(t.subjects, loc)
		case loc.stage == stored:
			t.holdingStreams = append(t.holdingStreams, t.newStreamPart(loc))
		}
		seen[loc] = true
	}
}

func (t *trace) newStreamPart(loc location) streamPart {
	s, _ := t.findStream(loc.stream)
	part := streamPart{stream: s, subject: loc.subject, certainty: loc.certainty}
	part.isGuessed = !s.isKnown && s.Name != t.stream && loc.certainty != Yes
	if t.verb == Delete || s.AllowCounter {
		part.subjectEntryPoints = t.flow.entryPoints(loc)
		part.streamEntryPoints = t.flow.entryPoints(location{loc.vertex, ">", Yes})
	}
	return part
}

// locateStored returns every place where the messages in one part of a stream can be found. It also sets t.entryPoints
// to where those messages come from.
func (t *trace) locateStored(part location) []location {
	t.entryPoints = t.flow.entryPoints(part)
	if t.verb != Read {
		return []location{part}
	}

	// A stream's messages can also be read from its copies, and on their way in.
	return append(t.flow.copiesOf(part), t.flow.reachableFrom(t.entryPoints...)...)
}

// locateSubject returns every place where the messages on subject can be found. A location is a subject on core NATS
// or in a stream, with how certain we are of it. It also sets t.entryPoints to where those messages originate.
//
// Transforms can rename messages on their way. Say that a stream captures "raw.a" and stores it as "clean.a". Asked
// about "clean.a", this must also find "raw.a", where a subscriber sees the same messages.
func (t *trace) locateSubject(subject string) []location {
	// First, follow the messages that are published on the subject itself, on core NATS.
	underSubject := []location{{subject: subject, certainty: Yes}}
	found := t.flow.reachableFrom(underSubject...)

	// Second, add the streams that already store messages under the subject, and those that copy from them.
	for _, s := range t.streams {
		inStream := location{s.storedVertex(), subject, Yes}
		underSubject = append(underSubject, inStream)
		if slices.Contains(s.storedSubjects, subject) {
			found = append(found, t.flow.copiesOf(inStream)...)
		}
	}

	// Third, go backward to where messages that end up under the subject originate, such as "raw.a".
	t.entryPoints = t.flow.entryPoints(underSubject...)
	for i, l := range t.entryPoints {
		if l.stage == external { // a stream of another account or domain, whose subjects we can't see
			t.entryPoints[i].certainty = Possibly
		}
	}

	// Finally, go forward from there, to find those messages under all of their other names.
	for _, l := range t.flow.reachableFrom(t.entryPoints...) {
		// Another name matters only for reading. For example, deleting "raw.a" from one stream leaves "clean.a" in the
		// other.
		if t.verb == Read || wildcard.Overlaps(l.subject, subject) {
			found = append(found, l)
		}
	}
	return found
}
