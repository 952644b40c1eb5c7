package grantcheck

import (
	"cmp"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/wildcard"
)

// This file lists the ways to read, write and delete messages, the most direct ones first.

const byOverhearing = "subscribing to other clients' replies"

// answerRead returns whether and how the client can read the messages in question. It tries the most direct ways first.
// Each keepBest call offers one way, which is as certain as the weakest of its conditions.
func (in *Inquiry) answerRead(c client) (a Answer) {
	for _, l := range in.subjects {
		a.keepBest("subscribing to "+describeAllowedPart(c.Subscribe, l.subject), l.certainty, c.canReceive(l.subject))
	}

	// Reading from a stream that stores the messages.
	getsReplies := c.canGetReplies()
	for _, part := range in.streamParts {
		if a.Verdict == Yes {
			return a
		}
		streamAnswer := part.answerRead(c, getsReplies)
		a.keepBest(streamAnswer.How, streamAnswer.Verdict, part.certainty)
	}

	// Listening in on other clients' replies, or on the traffic of mirrors ($JS.M) and sources ($JS.S).
	overhears := c.canOverhearReplies()
	for _, part := range in.streamParts {
		a.keepBest(byOverhearing, part.certainty, overhears)
		if part.Mirror != nil || len(part.Sources) > 0 {
			a.keepBest("subscribing to the messages being copied into "+part.String(),
				Possibly, max(c.canReceive("$JS.M.>"), c.canReceive("$JS.S.>")))
		}
	}

	a.keepBest("setting up a stream that collects the messages", c.canSetUpCapturingStream(), getsReplies)
	if in.hasUnknownStream {
		a.keepBest("subscribing, depending on stream settings", Possibly, c.onDataSubjects().canReceive(">"))
	}
	return a
}

// describeAllowedPart describes the part of subject that p allows, for use in an answer. It returns a pattern if a
// single one describes that part, and otherwise "part of SUBJECT".
func describeAllowedPart(p bus.SubjectPatterns, subject string) string {
	overlaps := func(pattern string) bool { return wildcard.Overlaps(pattern, subject) }
	allowed := slices.DeleteFunc(allowedSubjects(p), func(pattern string) bool { return !overlaps(pattern) })
	if len(allowed) == 1 {
		subject, _ = wildcard.Intersect(allowed[0], subject)
	}

	// Only a part is allowed if several patterns each cover some of the subject, or if a deny rule overlaps it.
	isCovered := slices.ContainsFunc(allowed, func(pattern string) bool { return wildcard.Covers(pattern, subject) })
	if (len(allowed) > 1 && !isCovered) || slices.ContainsFunc(p.Deny, overlaps) {
		return "part of " + subject
	}
	return subject
}

// answerRead returns whether and how the client can read the messages in this part of a stream. getsReplies says
// whether the client can receive replies, which most of the ways need. Each keepBest call offers one way, which is as
// certain as the weakest of its conditions. Verdicts are ordered, so max means "or".
func (s streamPart) answerRead(c client, getsReplies Verdict) (a Answer) {
	canGetDirectly := func(name string) Verdict {
		return max(c.canPerform(name, getDirectly), c.canCallAPIWithFilter("DIRECT.GET."+name, s.subject))
	}

	byGetting := "getting messages from " + s.String()
	a.keepBest(byGetting, getsReplies, c.canPerform(s.Name, getMessage))
	a.keepBest(byGetting, getsReplies, s.hasSetting(s.AllowDirect), canGetDirectly(s.Name))
	if s.MirrorDirect && s.Mirror != nil { // the mirror responds to direct gets for its origin
		a.keepBest(byGetting, Possibly, getsReplies, canGetDirectly(s.Mirror.Name))
	}

	for _, consumer := range s.consumers {
		a.keepBest("consuming from "+s.describeConsumer(consumer), consumer.matchesSubject(s.subject),
			s.canReceiveFrom(c, consumer, getsReplies), yesOrPossibly(!consumer.Config.HeadersOnly))
	}
	// A work queue or a consumer limit can reject a new consumer, and a fixed name may be taken. So creating one is
	// certain only if the stream accepts it and the client may choose any name.
	byCreating, endpoint := "creating a consumer on "+s.String(), "CONSUMER.CREATE."+s.Name
	acceptsNewConsumer := s.isKnown && s.Retention != "workqueue" && (s.MaxConsumers <= 0 || len(s.consumers) < s.MaxConsumers)
	a.keepBest(byCreating, getsReplies, yesOrPossibly(acceptsNewConsumer),
		c.canCallAPI(endpoint, endpoint+"."+anyToken, endpoint+"."+anyToken+"."+s.subject))
	a.keepBest(byCreating, Possibly, getsReplies,
		max(c.canPerform(s.Name, createConsumer), c.canCallAPIWithFilter(endpoint+".*", s.subject)))

	a.keepBest("taking a snapshot of "+s.String(), Possibly, getsReplies, c.canPerform(s.Name, takeSnapshot))
	return a
}

func (s streamPart) describeConsumer(k consumer) string {
	if k.Name == anyName {
		return s.String()
	}
	return s.Name + "/" + k.Name
}

// matchesSubject reports whether the consumer's filters overlap subject. It returns Possibly for the placeholder that
// stands for unknown consumers.
func (c consumer) matchesSubject(subject string) Verdict {
	if c.Name == anyName {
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

	// anyName stands for consumers that couldn't be listed, and any of them could be a push consumer. If the whole
	// stream is unknown, the callers cover that case.
	if consumer.Name == anyName && s.isKnown {
		return max(canPull, c.onDataSubjects().canReceive(">"))
	}
	return canPull
}

// answerWrite returns whether and how the client can write to the subject or stream in question.
func (in *Inquiry) answerWrite(c client) Answer {
	if in.Stream == "" {
		return in.answerPublish(c, in.entryPoints)
	}

	s := in.streamParts[0] // for a write to a stream, that stream is the only entry
	if s.Sealed {
		return Answer{}
	}

	a := in.answerPublish(c, in.entryPoints)

	// A client that can update the stream could make it capture a subject that the client can publish to. That is
	// certain only if the stream's settings are known (hasSetting) and the client's publishing is unrestricted.
	a.keepBest("changing the subjects of "+s.String(), s.hasSetting(true), c.canPerform(s.Name, updateStream), yesOrPossibly(c.Publish.IsZero()))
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
		a.keepBest("publishing, depending on stream settings", Possibly, c.onDataSubjects().canPublish(">"))
	}
	a.keepBest("setting up a stream that republishes", c.canSetUpCapturingStream())
	a.keepBest("replying to a subject that a caller chooses", c.canRespond())
	return a
}

// answerDelete returns whether and how the client can delete the messages in question from any stream that stores them.
func (in *Inquiry) answerDelete(c client) (a Answer) {
	for _, part := range in.streamParts {
		if a.Verdict == Yes {
			break
		}
		streamAnswer := in.answerDeleteFrom(c, part)
		a.keepBest(streamAnswer.How, streamAnswer.Verdict, part.certainty)
	}
	return a
}

// answerDeleteFrom returns whether and how the client can remove the messages in question from one stream. It tries the
// most direct ways first.
//
// Each keepBest call offers one way, which is as certain as the weakest of its conditions. Verdicts are ordered, so min
// means "and", and max means "or". hasSetting gives Possibly if the stream's settings are unknown.
func (in *Inquiry) answerDeleteFrom(c client, part streamPart) (a Answer) {
	name := part.String()
	a.keepBest("deleting "+name, c.canPerform(part.Name, deleteStream))
	a.keepBest("removing replicas of "+name, Possibly, c.canPerform(part.Name, removeReplica))
	if part.Sealed {
		return a
	}

	a.keepBest("purging "+name, part.hasSetting(!part.DenyPurge), c.canPerform(part.Name, purgeStream))
	a.keepBest("deleting messages from "+name, part.hasSetting(!part.DenyDelete), c.canPerform(part.Name, deleteMessage))
	a.keepBest("lowering the limits of "+name, part.hasSetting(true), c.canPerform(part.Name, updateStream))

	// With interest or work-queue retention, consuming a message removes it.
	if removesConsumed := part.hasSetting(part.Retention != "limits"); removesConsumed != No {
		getsReplies := c.canGetReplies()
		for _, consumer := range part.consumers {
			canReceive := part.canReceiveFrom(c, consumer, getsReplies)
			canAck := c.canPublish("$JS.ACK." + part.Name + "." + consumer.Name + ".*.*.*.*.*")
			canRemove := min(canAck, max(Possibly, canReceive)) // a client can also acknowledge what was delivered to another

			// With any other ack policy, delivery alone may remove the message.
			if consumer.Config.AckPolicy != "explicit" && consumer.Config.AckPolicy != "all" {
				canRemove = max(canRemove, min(canReceive, yesOrPossibly(consumer.Config.AckPolicy == "none")))
			}

			// A client that may respond to a delivery can acknowledge it that way too.
			a.keepBest("consuming from "+part.describeConsumer(consumer), removesConsumed, consumer.matchesSubject(part.subject),
				max(canRemove, min(canReceive, c.canRespond())))
		}
		a.keepBest("adding or changing consumers of "+name, Possibly,
			max(c.canPerform(part.Name, changeConsumer), c.canSetUpCapturingStream()))
		if !part.isKnown {
			a.keepBest("subscribing, depending on stream settings", Possibly, c.onDataSubjects().canReceive(">"))
		}
	}

	// With a per-subject limit, a new message pushes out an old one.
	overwrites := part.MaxPerSubject > 0 && !part.DiscardPerSubject
	a.keepBest("overwriting messages in "+name, part.hasSetting(overwrites), in.answerPublish(c, part.entryPoints).Verdict)
	// A rollup on any subject can empty the whole stream. Its header may be lost if the message passes through another
	// stream first.
	a.keepBest("publishing a rollup to "+name, part.hasSetting(part.AllowRollup),
		max(c.canPublish(part.Subjects...), min(Possibly, in.answerPublish(c, part.streamEntryPoints).Verdict)))
	return a
}
