package grantcheck

import (
	"cmp"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/internal/control/natsperm"
)

// This file lists the ways to read, write and delete messages within one account, the most direct ones first.
//
// Each way is offered to keepBest with its further conditions. A Verdict is No, Possibly or Yes, so passing Possibly
// caps a way's rating, min means "and", and max means "or".

const (
	overhearingHow = "subscribing to other clients' replies"
	unknownHow     = "subscribing, depending on stream settings"

	// unknownRemedy closes the ways that exist only because the settings of a stream or its consumers are unknown.
	unknownRemedy = "repeat the check as a user who can read the settings of the streams and consumers"
)

// answerClient returns whether and how a client of the account has the access in question.
func (t *trace) answerClient(c client) (answer Answer) {
	switch t.verb {
	case Read:
		answer = t.answerRead(c)
	case Write:
		answer = t.answerWrite(c)
	case Delete:
		answer = t.answerDelete(c)
	}

	if t.account.Leaves != nil && answer.Verdict == No {
		return t.answerThroughSites(c)
	}
	return answer
}

// answerRead returns whether and how the client can read the messages in question.
func (t *trace) answerRead(c client) (answer Answer) {
	// Subscribing to a core NATS subject that carries the messages.
	for _, l := range t.subjects {
		answer.keepBest(c.byReceiving("subscribing to "+describeAllowedPart(c.Subscribe, l.subject), l.subject), l.certainty)
	}

	// Reading from a stream that stores the messages.
	getsReplies := c.canGetReplies()
	for _, part := range t.holdingStreams {
		if answer.Verdict == Yes {
			return answer
		}
		answer.keepBest(part.answerRead(c, getsReplies), part.certainty)
	}

	// Listening in on other clients' replies, or on the traffic of mirrors and sources.
	overhearing := c.byOverhearing()
	for _, part := range t.holdingStreams {
		answer.keepBest(overhearing, part.certainty)
		answer.keepBest(c.byReceiving("subscribing to the messages being copied into "+part.String(), part.copyingSubjects()...), Possibly)
	}

	// Creating a stream of its own, and fetching from that.
	answer.keepBest(c.bySettingUpStream("setting up a stream that collects the messages"), getsReplies)

	// The server acknowledges an increment of a counter with the new total.
	for _, part := range t.holdingStreams {
		if part.AllowCounter {
			answer.keepBest(c.byPublishingAt(part.subjectEntryPoints).as("adding to a counter in "+part.String()), Possibly, getsReplies)
		}
	}

	// A stream whose settings we couldn't read might republish the messages on any subject, or be a counter.
	if t.hasUnknownStream {
		ordinary := c.withoutAPIOrInboxes()
		answer.keepBest(byUnknownSettings(unknownHow), ordinary.canReceive(">"))
		if slices.ContainsFunc(t.streams, stream.mayBeCounter) {
			answer.keepBest(byUnknownSettings("adding to a counter, depending on stream settings"), ordinary.canPublish(">"), getsReplies)
		}
	}
	return answer
}

// byUnknownSettings returns a way that may exist in a stream or consumer whose settings couldn't be read.
func byUnknownSettings(how string) Answer {
	return Answer{Verdict: Possibly, How: how, Remedy: unknownRemedy}
}

// byOverhearing answers whether the client can read the messages that other clients fetch.
func (c client) byOverhearing() Answer {
	return Answer{
		Verdict: c.canOverhearReplies(), How: overhearingHow,
		Remedy: "use a private inbox, and allow no other subscriptions that start with _INBOX, _R_ or a wildcard",
	}
}

// bySettingUpStream answers whether the client can create or update a stream, and so choose its settings. The verdict
// is at most Possibly.
func (c client) bySettingUpStream(how string) (answer Answer) {
	answer.keepBest(c.byPerforming(how, wildcardName, createStream, updateStream), Possibly)
	return answer
}

// byResponding answers whether the client may respond to requests, which lets it publish to any reply subject.
func (c client) byResponding(how string) Answer {
	return Answer{Verdict: c.canRespond(), How: how, Remedy: "remove the permission to send responses, and use the preset serve instead"}
}

// describeAllowedPart says how much of subject, which may have wildcards, p allows. For the subject "a.>", the result
// is:
//   - "a.>" if one pattern allows all of it;
//   - "a.b" if the only allow pattern that overlaps it is "a.b";
//   - "part of a.>" if "a.b" and "a.c" are allowed, or if "a.x" is denied.
func describeAllowedPart(p bus.SubjectPatterns, subject string) string {
	// Find the allow patterns that overlap the subject.
	overlaps := func(pattern string) bool { return wildcard.Overlaps(pattern, subject) }
	relevant := slices.DeleteFunc(allowedSubjects(p), func(pattern string) bool { return !overlaps(pattern) })

	// If there is just one, narrow the subject to it. From here on, overlaps tests against the narrowed subject too.
	if len(relevant) == 1 {
		subject, _ = wildcard.Intersect(relevant[0], subject)
	}

	// Say "part of" if several patterns each allow only a piece, or if a deny takes something away.
	isCoveredByOne := slices.ContainsFunc(relevant, func(pattern string) bool { return wildcard.Covers(pattern, subject) })
	if (len(relevant) > 1 && !isCoveredByOne) || slices.ContainsFunc(p.Deny, overlaps) {
		return "part of " + subject
	}
	return subject
}

// answerRead returns whether the client can read the messages in this part of a stream, and how. getsReplies says
// whether the client can receive replies, which most ways need.
func (s streamPart) answerRead(c client, getsReplies Verdict) (answer Answer) {
	// A direct get has two forms: with the request in its body, or with the wanted subject at the end of the API
	// subject.
	getting := "getting messages from " + s.String()
	byGettingDirectly := func(streamName string) Answer {
		way := c.byPerforming(getting, streamName, getDirectly)
		way.keepBest(c.byCallingWithFilter(getting, "DIRECT.GET."+streamName, s.subject))
		return way
	}

	// Getting single messages, from the stream's leader or with a direct get.
	answer.keepBest(c.byPerforming(getting, s.Name, getMessage), getsReplies)
	answer.keepBest(byGettingDirectly(s.Name), getsReplies, s.ifSetting(s.AllowDirect))
	if s.MirrorDirect && s.Mirror != nil { // the mirror responds to direct gets for its origin
		answer.keepBest(byGettingDirectly(s.Mirror.Name), Possibly, getsReplies)
	}

	// Using an existing consumer. One that delivers only headers makes this uncertain.
	for _, consumer := range s.consumers {
		answer.keepBest(s.byConsuming(c, consumer, getsReplies), consumer.matchesSubject(s.subject), yesOrPossibly(!consumer.Config.HeadersOnly))
	}

	// Creating a consumer. That is certain to work if the stream accepts one, and the client may choose any name
	// (anyToken), so that the name can't be taken. The API subject can end in nothing, NAME, or NAME.FILTER.
	createAPI := "CONSUMER.CREATE." + s.Name
	creating := c.byPerforming("creating a consumer on "+s.String(), s.Name, createConsumer)
	creating.keepBest(c.byCallingWithFilter("creating a consumer on "+s.String(), createAPI+".*", s.subject))
	acceptsNewConsumer := s.isKnown && s.Retention != "workqueue" && (s.MaxConsumers <= 0 || len(s.consumers) < s.MaxConsumers)
	mayChooseName := c.canCallAPI(createAPI, createAPI+"."+anyToken, createAPI+"."+anyToken+"."+s.subject) == Yes
	answer.keepBest(creating, getsReplies, yesOrPossibly(acceptsNewConsumer && mayChooseName))

	answer.keepBest(c.byPerforming("taking a snapshot of "+s.String(), s.Name, takeSnapshot), Possibly, getsReplies)
	return answer
}

func (s streamPart) describeConsumer(k consumer) string {
	if k.Name == wildcardName {
		return s.String()
	}
	return s.Name + "/" + k.Name
}

// matchesSubject reports whether the consumer's filters overlap subject. It returns Possibly for the placeholder that
// stands for unknown consumers.
func (c consumer) matchesSubject(subject string) Verdict {
	if c.Name == wildcardName {
		return Possibly
	}
	filters := c.Config.Filters
	if len(filters) == 0 {
		filters = []string{cmp.Or(c.Config.Filter, ">")}
	}
	return yesIf(slices.ContainsFunc(filters, func(filter string) bool { return wildcard.Overlaps(filter, subject) }))
}

// listensToAcks reports whether the consumer may accept messages on its ack subjects.
func (c consumer) listensToAcks() bool {
	return c.Config.AckPolicy != "none" && c.Config.AckPolicy != "flow_control"
}

// byConsuming answers whether the client can receive the messages of an existing consumer of the stream, by push or by
// pull. getsReplies says whether the client can receive replies, which pulling needs.
func (s streamPart) byConsuming(c client, consumer consumer, getsReplies Verdict) (answer Answer) {
	how := "consuming from " + s.describeConsumer(consumer)

	// For a push consumer, the client must receive its deliver subject. That is certain only if it may also join the
	// consumer's queue group.
	if deliverSubject := consumer.Config.DeliverSubject; deliverSubject != "" {
		mayJoinGroup := natsperm.Decide(c.SubjectPermissions, bus.SubjectUse{Subject: deliverSubject, Queue: consumer.Config.DeliverGroup}).Allowed
		answer.keepBest(c.byReceiving(how, deliverSubject), yesOrPossibly(mayJoinGroup))
		return answer
	}

	answer.keepBest(c.byPublishing(how, apiPrefix+pullEndpoint(s.Name, consumer.Name)), getsReplies)

	// The acknowledgement +NXT also fetches the next messages, even if it acknowledges nothing.
	if consumer.listensToAcks() {
		answer.keepBest(c.byPublishing("sending the acknowledgement +NXT to "+s.describeConsumer(consumer), ackSubjects(s.Name, consumer.Name)...),
			Possibly, getsReplies)
	}

	// wildcardName stands for consumers that couldn't be listed, and any of them could be a push consumer. If the whole
	// stream is unknown, the callers cover that case.
	if consumer.Name == wildcardName && s.isKnown {
		answer.keepBest(byUnknownSettings(how), c.withoutAPIOrInboxes().canReceive(">"))
	}
	return answer
}

// answerWrite returns whether and how the client can write to the subject or stream in question.
func (t *trace) answerWrite(c client) Answer {
	if t.stream == "" {
		return t.answerPublish(c, t.entryPoints)
	}

	s := t.holdingStreams[0] // for a write to a stream, that stream is the only entry
	if s.Sealed {
		return Answer{}
	}

	a := t.answerPublish(c, t.entryPoints)

	// A client that can update the stream could make it capture a subject that the client can publish to. That is
	// certain only if the stream's settings are known (ifSetting) and the client's publishing is unrestricted.
	a.keepBest(c.byPerforming("changing the subjects of "+s.String(), s.Name, updateStream), s.ifSetting(true), yesOrPossibly(c.Publish.IsZero()))
	return a
}

// answerPublish returns whether and how the client can get a message to one of entryPoints, the places from which
// messages flow to the subject or stream in question.
func (t *trace) answerPublish(c client, entryPoints []location) Answer {
	a := c.byPublishingAt(entryPoints)
	if t.hasUnknownStream {
		a.keepBest(byUnknownSettings("publishing, depending on stream settings"), c.withoutAPIOrInboxes().canPublish(">"))
	}
	a.keepBest(c.bySettingUpStream("setting up a stream that republishes"))
	a.keepBest(c.byResponding("replying to a subject that a caller chooses"))
	return a
}

// byPublishingAt answers whether the client can publish to any of the core NATS subjects among the locations.
func (c client) byPublishingAt(locations []location) (a Answer) {
	for _, l := range locations {
		if l.stage == published {
			a.keepBest(c.byPublishing("publishing to "+describeAllowedPart(c.Publish, l.subject), l.subject), l.certainty)
		}
	}
	return a
}

// answerDelete returns whether and how the client can delete the messages in question from any stream that stores them.
func (t *trace) answerDelete(c client) (a Answer) {
	for _, part := range t.holdingStreams {
		if a.Verdict == Yes {
			break
		}
		a.keepBest(t.answerDeleteFrom(c, part), part.certainty)
	}
	return a
}

// answerDeleteFrom returns whether the client can remove the messages in question from one stream, and how. part is the
// stream, and the subject under which it holds them. ifSetting turns a test of the stream's settings into a verdict,
// which is Possibly if they are unknown.
func (t *trace) answerDeleteFrom(c client, part streamPart) (answer Answer) {
	name := part.String()

	// Removing the stream's storage works even if it is sealed.
	answer.keepBest(c.byPerforming("deleting "+name, part.Name, deleteStream))
	answer.keepBest(c.byPerforming("removing replicas of "+name, part.Name, removeReplica, moveStream), Possibly)
	if part.Sealed {
		return answer
	}

	// Removing messages through the stream's API. An update is certain only if we know that the stream isn't sealed.
	answer.keepBest(c.byPerforming("purging "+name, part.Name, purgeStream), part.ifSetting(!part.DenyPurge))
	answer.keepBest(c.byPerforming("deleting messages from "+name, part.Name, deleteMessage), part.ifSetting(!part.DenyDelete))
	answer.keepBest(c.byPerforming("lowering the limits of "+name, part.Name, updateStream), part.ifSetting(true))

	// With interest or work-queue retention, consuming a message removes it.
	if removesConsumed := part.ifSetting(part.Retention != "limits"); removesConsumed != No {
		for _, consumer := range part.consumers {
			answer.keepBest(part.byRemovingThrough(c, consumer), removesConsumed, consumer.matchesSubject(part.subject))
		}

		// A new or changed consumer, or a stream that sources this one, could consume the messages too.
		changing := "adding or changing consumers of " + name
		answer.keepBest(c.byPerforming(changing, part.Name, editConsumer, disturbConsumer), Possibly)
		answer.keepBest(c.bySettingUpStream(changing))

		// An unknown stream may have a push consumer that delivers to any ordinary subject.
		if !part.isKnown {
			answer.keepBest(byUnknownSettings(unknownHow), c.withoutAPIOrInboxes().canReceive(">"))
		}
	}

	// With a per-subject limit, a new message pushes out an old one. The client must be able to publish somewhere from
	// which messages flow to this subject.
	overwrites := part.MaxPerSubject > 0 && !part.DiscardPerSubject
	answer.keepBest(t.answerPublish(c, part.subjectEntryPoints).as("overwriting messages in "+name), part.ifSetting(overwrites))

	// A rollup on any of the stream's subjects can empty it. Publishing there directly is certain to work. Publishing
	// further upstream may not, because the rollup header can be lost in another stream.
	rollingUp := "publishing a rollup to " + name
	answer.keepBest(c.byPublishing(rollingUp, part.Subjects...), part.ifSetting(part.AllowRollup))
	answer.keepBest(t.answerPublish(c, part.streamEntryPoints).as(rollingUp), Possibly, part.ifSetting(part.AllowRollup))
	return answer
}

// byRemovingThrough answers whether the client can make a consumer acknowledge, skip or give up its messages. That
// removes them from a stream with interest or work-queue retention.
func (s streamPart) byRemovingThrough(c client, consumer consumer) (answer Answer) {
	how := "consuming from " + s.describeConsumer(consumer)
	receiving := s.byConsuming(c, consumer, c.canGetReplies()).as(how)

	// The client removes a message by acknowledging it. That is certain if it can receive the message, and answer on
	// its reply subject. Otherwise it is still possible, because a client can acknowledge what was delivered to another.
	if consumer.listensToAcks() {
		answer.keepBest(c.byPublishing(how, ackSubject(s.Name, consumer.Name)), max(Possibly, receiving.Verdict))
		answer.keepBest(c.byPublishing(how, longAckSubject(s.Name, consumer.Name)), Possibly)
	}

	// Without acknowledgements, a delivery is enough. That is certain for the policy "none". Other messages may be given
	// up after their last delivery.
	needsAcks := consumer.Config.AckPolicy == "explicit" || consumer.Config.AckPolicy == "all"
	if !needsAcks || consumer.Config.MaxDeliver > 0 {
		answer.keepBest(receiving, yesOrPossibly(consumer.Config.AckPolicy == "none"))

		// A client without an inbox can have the messages sent to someone else's subject.
		if consumer.Config.DeliverSubject == "" {
			answer.keepBest(c.byPublishing(how, apiPrefix+pullEndpoint(s.Name, consumer.Name)), Possibly)
		}
	}

	// With this policy, a reply to flow control acknowledges everything before it.
	if consumer.Config.AckPolicy == "flow_control" || consumer.Name == wildcardName {
		answer.keepBest(c.byPublishing(how, flowControlSubjects(s.Name, consumer.Name)...), Possibly)
	}

	// A reset can skip the consumer's messages.
	answer.keepBest(c.byPublishing("resetting "+s.describeConsumer(consumer), apiPrefix+resetEndpoint(s.Name, consumer.Name)), Possibly)

	// A client with permission to respond to what it receives can acknowledge a delivery that way too.
	answer.keepBest(c.byResponding(how), receiving.Verdict)
	return answer
}
