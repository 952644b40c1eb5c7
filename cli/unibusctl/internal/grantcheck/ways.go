package grantcheck

import (
	"cmp"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/wildcard"
)

// This file lists the ways to read, write and delete messages, the most direct ones first.

const byOverhearing = "subscribing to other clients' replies"

func (in *Inquiry) answerRead(c client) (a Answer) {
	for _, l := range in.subjects {
		a.consider("subscribing to "+narrowTo(c.Subscribe, l.subject), l.certainty, c.receives(l.subject))
	}
	replies := c.getsReplies()
	for _, s := range in.stores {
		if a.Verdict == Yes {
			return a
		}
		from := s.answerRead(c, replies)
		a.consider(from.How, from.Verdict, s.certainty)
	}
	overhears := c.overhearsReplies()
	for _, s := range in.stores {
		a.consider(byOverhearing, s.certainty, overhears)
		if s.Mirror != nil || len(s.Sources) > 0 {
			a.consider("subscribing to the messages being copied into "+s.String(), Possibly, max(c.receives("$JS.M.>"), c.receives("$JS.S.>")))
		}
	}
	a.consider("setting up a stream that collects the messages", c.redirects(), replies)
	if in.hasUnknown {
		a.consider("subscribing, depending on stream settings", Possibly, c.onDataSubjects().receives(">"))
	}
	return a
}

// narrowTo returns the part of subject that p allows, if a single pattern describes it.
func narrowTo(p bus.SubjectPatterns, subject string) string {
	overlaps := func(pattern string) bool { return wildcard.Overlaps(pattern, subject) }
	allowed := slices.DeleteFunc(allowedSubjects(p), func(pattern string) bool { return !overlaps(pattern) })
	if len(allowed) == 1 {
		subject, _ = wildcard.Intersect(allowed[0], subject)
	}
	isCovered := slices.ContainsFunc(allowed, func(pattern string) bool { return wildcard.Covers(pattern, subject) })
	if (len(allowed) > 1 && !isCovered) || slices.ContainsFunc(p.Deny, overlaps) {
		return "part of " + subject
	}
	return subject
}

func (s store) answerRead(c client, replies Verdict) (a Answer) {
	getsDirectly := func(name string) Verdict {
		return max(c.performs(name, getDirectly), c.callsWithFilter("DIRECT.GET."+name, s.subject))
	}
	getting := "getting messages from " + s.String()
	a.consider(getting, replies, c.performs(s.Name, getMessage))
	a.consider(getting, replies, s.has(s.AllowDirect), getsDirectly(s.Name))
	if s.MirrorDirect && s.Mirror != nil { // it responds to the direct gets of its origin
		a.consider(getting, Possibly, replies, getsDirectly(s.Mirror.Name))
	}
	for _, k := range s.consumers {
		a.consider("consuming from "+s.nameConsumer(k), k.selects(s.subject), s.deliversTo(c, k, replies), sureIf(!k.Config.HeadersOnly))
	}
	// A work queue or a consumer limit can reject a new consumer, and a fixed name may be taken.
	creating, endpoint := "creating a consumer on "+s.String(), "CONSUMER.CREATE."+s.Name
	hasRoom := s.isKnown && s.Retention != "workqueue" && (s.MaxConsumers <= 0 || len(s.consumers) < s.MaxConsumers)
	a.consider(creating, replies, sureIf(hasRoom), c.calls(endpoint, endpoint+"."+anyToken, endpoint+"."+anyToken+"."+s.subject))
	a.consider(creating, Possibly, replies, max(c.performs(s.Name, createConsumer), c.callsWithFilter(endpoint+".*", s.subject)))
	a.consider("taking a snapshot of "+s.String(), Possibly, replies, c.performs(s.Name, takeSnapshot))
	return a
}

func (s store) nameConsumer(k consumer) string {
	if k.Name == anyName {
		return s.String()
	}
	return s.Name + "/" + k.Name
}

// selects tells whether the consumer's filter includes any of subject.
func (c consumer) selects(subject string) Verdict {
	if c.Name == anyName {
		return Possibly
	}
	filters := c.Config.Filters
	if len(filters) == 0 {
		filters = []string{cmp.Or(c.Config.Filter, ">")}
	}
	return yesIf(slices.ContainsFunc(filters, func(filter string) bool { return wildcard.Overlaps(filter, subject) }))
}

// deliversTo tells whether the client can receive the messages of an existing consumer.
func (s store) deliversTo(c client, k consumer, replies Verdict) Verdict {
	if to := k.Config.DeliverSubject; to != "" {
		return min(c.receives(to), sureIf(c.Decide(bus.SubjectUse{Subject: to, Queue: k.Config.DeliverGroup}).Allowed))
	}
	pulls := min(replies, c.calls("CONSUMER.MSG.NEXT."+s.Name+"."+k.Name))
	if k.Name == anyName && s.isKnown { // it could be a push consumer; Inquiry.hasUnknown covers unknown streams
		return max(pulls, c.onDataSubjects().receives(">"))
	}
	return pulls
}

func (in *Inquiry) answerWrite(c client) Answer {
	if in.Stream == "" {
		return in.answerPublish(c, in.entrances)
	}
	s := in.stores[0]
	if s.Sealed {
		return Answer{}
	}
	a := in.answerPublish(c, in.entrances)
	a.consider("changing the subjects of "+s.String(), s.has(true), c.performs(s.Name, updateStream), sureIf(c.Publish.IsZero()))
	return a
}

// answerPublish tells whether the client can get a message to one of the entrances.
func (in *Inquiry) answerPublish(c client, entrances []location) (a Answer) {
	for _, l := range entrances {
		if l.stage == published {
			a.consider("publishing to "+narrowTo(c.Publish, l.subject), l.certainty, c.publishes(l.subject))
		}
	}
	if in.hasUnknown {
		a.consider("publishing, depending on stream settings", Possibly, c.onDataSubjects().publishes(">"))
	}
	a.consider("setting up a stream that republishes", c.redirects())
	a.consider("replying to a subject that a caller chooses", c.responds())
	return a
}

func (in *Inquiry) answerDelete(c client) (a Answer) {
	for _, s := range in.stores {
		if a.Verdict == Yes {
			break
		}
		from := in.answerDeleteFrom(c, s)
		a.consider(from.How, from.Verdict, s.certainty)
	}
	return a
}

func (in *Inquiry) answerDeleteFrom(c client, s store) (a Answer) {
	name := s.String()
	a.consider("deleting "+name, c.performs(s.Name, deleteStream))
	a.consider("removing replicas of "+name, Possibly, c.performs(s.Name, removeReplica))
	if s.Sealed {
		return a
	}
	a.consider("purging "+name, s.has(!s.DenyPurge), c.performs(s.Name, purgeStream))
	a.consider("deleting messages from "+name, s.has(!s.DenyDelete), c.performs(s.Name, deleteMessage))
	a.consider("lowering the limits of "+name, s.has(true), c.performs(s.Name, updateStream))

	if removesConsumed := s.has(s.Retention != "limits"); removesConsumed != No {
		replies := c.getsReplies()
		for _, k := range s.consumers {
			delivers := s.deliversTo(c, k, replies)
			acks := c.publishes("$JS.ACK." + s.Name + "." + k.Name + ".*.*.*.*.*")
			removes := min(acks, max(Possibly, delivers)) // a client can also acknowledge what was delivered to another
			if k.Config.AckPolicy != "explicit" && k.Config.AckPolicy != "all" {
				removes = max(removes, min(delivers, sureIf(k.Config.AckPolicy == "none")))
			}
			a.consider("consuming from "+s.nameConsumer(k), removesConsumed, k.selects(s.subject), max(removes, min(delivers, c.responds())))
		}
		a.consider("adding or changing consumers of "+name, Possibly, max(c.performs(s.Name, changeConsumer), c.redirects()))
		if !s.isKnown {
			a.consider("subscribing, depending on stream settings", Possibly, c.onDataSubjects().receives(">"))
		}
	}

	overwrites := s.MaxPerSubject > 0 && !s.DiscardPerSubject
	a.consider("overwriting messages in "+name, s.has(overwrites), in.answerPublish(c, s.entrances).Verdict)
	// A rollup on any subject can empty the whole stream. Its header may not survive the way through another stream.
	a.consider("publishing a rollup to "+name, s.has(s.AllowRollup),
		max(c.publishes(s.Subjects...), min(Possibly, in.answerPublish(c, s.allEntrances).Verdict)))
	return a
}
