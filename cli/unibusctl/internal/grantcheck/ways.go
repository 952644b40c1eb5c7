package grantcheck

import (
	"cmp"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/wildcard"
)

// This file lists the ways to read, write and delete messages, the most direct ones first.

const byOverhearing = "subscribing to other clients' replies"

// answerRead returns whether the client can read the messages in question, and how. It considers each way of reading,
// the most direct first, and keeps the most certain.
//
// A Verdict is No, Possibly or Yes. keepBest(how, conditions...) rates a way by its weakest condition, and keeps it if
// it beats the answer so far. So passing Possibly caps a way's rating, and max means "or".
func (in *Inquiry) answerRead(c client) (answer Answer) {
	// Subscribing to a core NATS subject that carries the messages.
	for _, l := range in.subjects {
		answer.keepBest("subscribing to "+describeAllowedPart(c.Subscribe, l.subject), l.certainty, c.canReceive(l.subject))
	}

	// Reading from a stream that stores the messages.
	getsReplies := c.canGetReplies()
	for _, part := range in.holdingStreams {
		if answer.Verdict == Yes {
			return answer
		}
		streamAnswer := part.answerRead(c, getsReplies)
		answer.keepBest(streamAnswer.How, streamAnswer.Verdict, part.certainty)
	}

	// Listening in on other clients' replies, or on the traffic of mirrors ($JS.M) and sources ($JS.S).
	overhears := c.canOverhearReplies()
	for _, part := range in.holdingStreams {
		answer.keepBest(byOverhearing, part.certainty, overhears)
		if part.Mirror != nil || len(part.Sources) > 0 {
			answer.keepBest("subscribing to the messages being copied into "+part.String(),
				Possibly, max(c.canReceive("$JS.M.>"), c.canReceive("$JS.S.>")))
		}
	}

	// Creating a stream of its own, and fetching from that.
	answer.keepBest("setting up a stream that collects the messages", c.canSetUpCapturingStream(), getsReplies)

	// A stream whose settings we couldn't read might republish the messages on any subject.
	if in.hasUnknownStream {
		answer.keepBest("subscribing, depending on stream settings", Possibly, c.withoutAPIOrInboxes().canReceive(">"))
	}
	return answer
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
//
// A Verdict is No, Possibly or Yes. keepBest(how, conditions...) rates a way by its weakest condition, and keeps it if
// it beats the answer so far. So passing Possibly caps a way's rating, and max means "or".
func (s streamPart) answerRead(c client, getsReplies Verdict) (answer Answer) {
	// A direct get has two forms: with the request in its body, or with the wanted subject at the end of the API
	// subject.
	canGetDirectly := func(streamName string) Verdict {
		return max(c.canPerform(streamName, getDirectly), c.canCallAPIWithFilter("DIRECT.GET."+streamName, s.subject))
	}

	// Getting single messages, from the stream's leader or with a direct get.
	byGetting := "getting messages from " + s.String()
	answer.keepBest(byGetting, getsReplies, c.canPerform(s.Name, getMessage))
	answer.keepBest(byGetting, getsReplies, s.ifSetting(s.AllowDirect), canGetDirectly(s.Name))
	if s.MirrorDirect && s.Mirror != nil { // the mirror responds to direct gets for its origin
		answer.keepBest(byGetting, Possibly, getsReplies, canGetDirectly(s.Mirror.Name))
	}

	// Using an existing consumer. One that delivers only headers makes this uncertain.
	for _, consumer := range s.consumers {
		answer.keepBest("consuming from "+s.describeConsumer(consumer), consumer.matchesSubject(s.subject),
			s.canReceiveFrom(c, consumer, getsReplies), yesOrPossibly(!consumer.Config.HeadersOnly))
	}
	// Creating a consumer. That is certain to work if the stream accepts one, and the client may choose any name
	// (anyToken), so that the name can't be taken. The API subject can end in nothing, NAME, or NAME.FILTER.
	byCreating, createAPI := "creating a consumer on "+s.String(), "CONSUMER.CREATE."+s.Name
	acceptsNewConsumer := s.isKnown && s.Retention != "workqueue" && (s.MaxConsumers <= 0 || len(s.consumers) < s.MaxConsumers)
	answer.keepBest(byCreating, getsReplies, yesOrPossibly(acceptsNewConsumer),
		c.canCallAPI(createAPI, createAPI+"."+anyToken, createAPI+"."+anyToken+"."+s.subject))

	// It may still work if the client is limited to certain names ("*" matches any that it may use), or to a wider
	// filter.
	answer.keepBest(byCreating, Possibly, getsReplies,
		max(c.canPerform(s.Name, createConsumer), c.canCallAPIWithFilter(createAPI+".*", s.subject)))

	answer.keepBest("taking a snapshot of "+s.String(), Possibly, getsReplies, c.canPerform(s.Name, takeSnapshot))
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

// canReceiveFrom reports whether the client can receive the messages of an existing consumer of the stream, by push or
// by pull. getsReplies says whether the client can receive replies, which pulling needs. Verdicts are ordered, so min
// means "and", and max means "or".
func (s streamPart) canReceiveFrom(c client, consumer consumer, getsReplies Verdict) Verdict {
	// For a push consumer, the client must receive its deliver subject. That is certain only if it may also join the
	// consumer's queue group.
	if deliverSubject := consumer.Config.DeliverSubject; deliverSubject != "" {
		return min(c.canReceive(deliverSubject), yesOrPossibly(c.Decide(bus.SubjectUse{Subject: deliverSubject, Queue: consumer.Config.DeliverGroup}).Allowed))
	}

	canPull := min(getsReplies, c.canCallAPI("CONSUMER.MSG.NEXT."+s.Name+"."+consumer.Name))

	// wildcardName stands for consumers that couldn't be listed, and any of them could be a push consumer. If the whole
	// stream is unknown, the callers cover that case.
	if consumer.Name == wildcardName && s.isKnown {
		return max(canPull, c.withoutAPIOrInboxes().canReceive(">"))
	}
	return canPull
}

// answerWrite returns whether and how the client can write to the subject or stream in question.
func (in *Inquiry) answerWrite(c client) Answer {
	if in.Stream == "" {
		return in.answerPublish(c, in.entryPoints)
	}

	s := in.holdingStreams[0] // for a write to a stream, that stream is the only entry
	if s.Sealed {
		return Answer{}
	}

	a := in.answerPublish(c, in.entryPoints)

	// A client that can update the stream could make it capture a subject that the client can publish to. That is
	// certain only if the stream's settings are known (ifSetting) and the client's publishing is unrestricted.
	a.keepBest("changing the subjects of "+s.String(), s.ifSetting(true), c.canPerform(s.Name, updateStream), yesOrPossibly(c.Publish.IsZero()))
	return a
}

// answerPublish returns whether and how the client can get a message to one of entryPoints, the places from which
// messages flow to the subject or stream in question.
func (in *Inquiry) answerPublish(c client, entryPoints []location) (a Answer) {
	for _, l := range entryPoints {
		if l.stage == published { // a core NATS subject
			a.keepBest("publishing to "+describeAllowedPart(c.Publish, l.subject), l.certainty, c.canPublish(l.subject))
		}
	}

	if in.hasUnknownStream {
		a.keepBest("publishing, depending on stream settings", Possibly, c.withoutAPIOrInboxes().canPublish(">"))
	}
	a.keepBest("setting up a stream that republishes", c.canSetUpCapturingStream())
	a.keepBest("replying to a subject that a caller chooses", c.canRespond())
	return a
}

// answerDelete returns whether and how the client can delete the messages in question from any stream that stores them.
func (in *Inquiry) answerDelete(c client) (a Answer) {
	for _, part := range in.holdingStreams {
		if a.Verdict == Yes {
			break
		}
		streamAnswer := in.answerDeleteFrom(c, part)
		a.keepBest(streamAnswer.How, streamAnswer.Verdict, part.certainty)
	}
	return a
}

// answerDeleteFrom returns whether the client can remove the messages in question from one stream, and how. part is the
// stream, and the subject under which it holds them.
//
// A Verdict is No, Possibly or Yes, so min means "and", and max means "or". keepBest(how, conditions...) rates a way by
// its weakest condition, and keeps it if it beats the answer so far. ifSetting turns a test of the stream's settings
// into a verdict, which is Possibly if they are unknown.
func (in *Inquiry) answerDeleteFrom(c client, part streamPart) (answer Answer) {
	name := part.String()

	// Removing the stream's storage works even if it is sealed.
	answer.keepBest("deleting "+name, c.canPerform(part.Name, deleteStream))
	answer.keepBest("removing replicas of "+name, Possibly, c.canPerform(part.Name, removeReplica))
	if part.Sealed {
		return answer
	}

	// Removing messages through the stream's API.
	answer.keepBest("purging "+name, part.ifSetting(!part.DenyPurge), c.canPerform(part.Name, purgeStream))
	answer.keepBest("deleting messages from "+name, part.ifSetting(!part.DenyDelete), c.canPerform(part.Name, deleteMessage))
	answer.keepBest("lowering the limits of "+name, part.ifSetting(true), c.canPerform(part.Name, updateStream)) // certain only if we know that it isn't sealed

	// With interest or work-queue retention, consuming a message removes it.
	if removesConsumed := part.ifSetting(part.Retention != "limits"); removesConsumed != No {
		getsReplies := c.canGetReplies()
		for _, consumer := range part.consumers {
			canReceive := part.canReceiveFrom(c, consumer, getsReplies)
			canAck := c.canPublish("$JS.ACK." + part.Name + "." + consumer.Name + ".*.*.*.*.*")

			// The client removes a message by acknowledging it. That is certain if it can receive the message too.
			// Otherwise it is still possible, because a client can acknowledge what was delivered to another.
			canRemove := min(canAck, max(Possibly, canReceive))

			// Without acknowledgements, receiving a message is enough. That is certain for the policy "none", and
			// possible for others.
			if consumer.Config.AckPolicy != "explicit" && consumer.Config.AckPolicy != "all" {
				canRemove = max(canRemove, min(canReceive, yesOrPossibly(consumer.Config.AckPolicy == "none")))
			}

			// A client with permission to respond to what it receives can acknowledge a delivery that way too.
			answer.keepBest("consuming from "+part.describeConsumer(consumer), removesConsumed, consumer.matchesSubject(part.subject),
				max(canRemove, min(canReceive, c.canRespond())))
		}

		// A new or changed consumer, or a stream that sources this one, could consume the messages too.
		answer.keepBest("adding or changing consumers of "+name, Possibly,
			max(c.canPerform(part.Name, changeConsumer), c.canSetUpCapturingStream()))

		// An unknown stream may have a push consumer that delivers to any ordinary subject.
		if !part.isKnown {
			answer.keepBest("subscribing, depending on stream settings", Possibly, c.withoutAPIOrInboxes().canReceive(">"))
		}
	}

	// With a per-subject limit, a new message pushes out an old one. The client must be able to publish somewhere from
	// which messages flow to this subject.
	overwrites := part.MaxPerSubject > 0 && !part.DiscardPerSubject
	answer.keepBest("overwriting messages in "+name, part.ifSetting(overwrites), in.answerPublish(c, part.subjectEntryPoints).Verdict)
	// A rollup on any of the stream's subjects can empty it. Publishing there directly is certain to work. Publishing
	// further upstream may not, because the rollup header can be lost in another stream.
	answer.keepBest("publishing a rollup to "+name, part.ifSetting(part.AllowRollup),
		max(c.canPublish(part.Subjects...), min(Possibly, in.answerPublish(c, part.streamEntryPoints).Verdict)))
	return answer
}
