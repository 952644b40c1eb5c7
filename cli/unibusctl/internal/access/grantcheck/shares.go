package grantcheck

import (
	"cmp"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
)

// This file follows the messages in question through shares. A share is an export from the account share.From, which
// the account share.To imports.
//
// In the account that has the messages ("our" account), the other account is modelled as a client that may use only the
// shared subjects. In the other account, a new trace shows which of its users can use those subjects, and which further
// shares carry the messages on.

// maxLandings limits how many landings an inquiry follows individually through one share. Any further ones are widened
// to all subjects.
const maxLandings = 64

// crossing is a share through which another account has the access in question.
type crossing struct {
	share bus.AppShare
	from  *trace             // our side of the share
	to    bus.AppAccountInfo // the other account

	// account says what the other account can do as a whole. How describes the step in the account in question.
	account Answer
	// fromCertainty says how certain it is that from has the messages in question.
	fromCertainty Verdict
	// via is the first account on a path of several shares. It is empty if from is the account in question.
	via bus.AppAccount

	traces []linkedTrace // in the other account
}

// linkedTrace follows the messages in an account that a share leads to.
type linkedTrace struct {
	*trace
	certainty Verdict // how certain it is that access to these messages is the access in question
}

// landing is the subjects or stream that a share leads to in the other account. A user who can read or write there, as
// verb says, has the access in question.
type landing struct {
	verb Verb // Read or Write
	location
}

// followShares finds every share that leads to the messages in question, directly or through other accounts.
func (in *Inquiry) followShares() {
	in.crossings = in.crossingsFrom(linkedTrace{in.home, Yes}, nil /* arrival */)

	// Search breadth-first, with in.crossings as the queue. Shares can form a cycle, so follow each landing only once.
	type visit struct {
		share bus.AppShare
		landing
	}
	seen := map[visit]bool{}
	landingCounts := map[bus.AppShare]int{}
	for i := 0; i < len(in.crossings); i++ {
		cr := in.crossings[i]
		for _, l := range cr.landings() {
			l.certainty = min(l.certainty, cr.account.Verdict)

			// A cycle of shares and transforms can produce ever longer subjects, so at some point settle for all of them.
			if landingCounts[cr.share] >= maxLandings {
				l.subject, l.certainty = ">", Possibly
			}
			if seen[visit{cr.share, l}] {
				continue
			}
			seen[visit{cr.share, l}] = true
			landingCounts[cr.share]++

			linked := linkedTrace{in.traceLanding(cr, l), l.certainty}
			in.crossings[i].traces = append(in.crossings[i].traces, linked)
			in.crossings = append(in.crossings, in.crossingsFrom(linked, &cr)...)
		}
	}
}

// crossingsFrom returns the shares of t's account that give another account access to the messages of t. arrival is the
// crossing that led to t, or nil for the account in question.
func (in *Inquiry) crossingsFrom(t linkedTrace, arrival *crossing) (crossings []crossing) {
	for _, share := range in.shares {
		if !share.Involves(t.account.Name) || (arrival != nil && share == arrival.share) {
			continue
		}

		cr := crossing{share: share, from: t.trace, to: in.cluster.account(otherAccount(share, t.account.Name)), fromCertainty: t.certainty}
		cr.account.keepBest(t.answerShare(share), t.certainty)
		if cr.account.Verdict == No {
			continue
		}

		if arrival != nil {
			cr.account.How = arrival.account.How
			cr.via = cmp.Or(arrival.via, t.account.Name)
		}
		crossings = append(crossings, cr)
	}
	return crossings
}

// answerShare returns whether and how the account at the other end of a share has access to the messages of t.
func (t *trace) answerShare(share bus.AppShare) Answer {
	switch {
	case share.Kind != bus.ShareConsumer:
		subject, _, _ := subjectsOfShare(share, t.account.Name)
		return t.answerClient(t.shareClient(share, subject))
	case share.From == t.account.Name:
		unrestricted := newClient(bus.AccountRights{Mode: bus.AccountFull}, bus.HandlePlaceholder, true /* strictWildcards */)
		return t.answerClient(sharedConsumerClient(share, unrestricted))
	}

	answer := Answer{How: "using its own stream " + share.Stream + ", which this account copies"}
	for _, l := range t.landingsAtOrigin(share) {
		answer.Verdict = max(answer.Verdict, l.certainty)
	}
	return answer
}

// otherAccount returns the account at the other end of a share.
func otherAccount(share bus.AppShare, ours bus.AppAccount) bus.AppAccount {
	if share.From == ours {
		return share.To
	}
	return share.From
}

// subjectsOfShare returns the pattern of shared subjects or of a shared service, as the account called name knows it
// and as the other account does. isInbound says whether the messages flow into the named account. Shared subjects flow
// from the exporter to the importer, and a service's requests flow the other way.
func subjectsOfShare(share bus.AppShare, name bus.AppAccount) (ours, theirs string, isInbound bool) {
	if share.From == name {
		return share.Subject, share.ImportedAs(), share.Kind == bus.ShareService
	}
	return share.ImportedAs(), share.Subject, share.Kind == bus.ShareSubjects
}

// shareClient models the account at the other end of a share as a client that may use only subject. An account that
// sends messages is like a publisher, and one that receives them is like a subscriber.
func (t *trace) shareClient(share bus.AppShare, subject string) client {
	permissions := subscribeOnlyPermissions(subject)
	if _, _, isInbound := subjectsOfShare(share, t.account.Name); isInbound {
		permissions = publishOnlyPermissions(subject)
	}

	// The client has no username, so it gets a placeholder. Its wildcards mean only what they say.
	c := newClient(permissions, bus.HandlePlaceholder, true /* strictWildcards */)
	c.hasOtherInbox = share.Kind == bus.ShareService && share.From == t.account.Name // the caller gets a reply
	return c
}

// sharedConsumerClient models user, a client of the importing account, as a client of the exporting account. The result
// may use only those subjects of the shared consumer that user may use.
func sharedConsumerClient(share bus.AppShare, user client) client {
	c := client{
		ownInbox: "_INBOX." + bus.HandlePlaceholder + ".>", strictWildcards: true, hasOtherInbox: user.canGetReplies() != No,
		Responses: user.Responses,
	}

	allowIfUsable := func(exported, imported string) {
		if user.canPublish(imported) == Yes {
			c.Publish.Allow = append(c.Publish.Allow, exported)
		}
	}
	for _, endpoint := range []string{pullEndpoint(share.Stream, share.Consumer), resetEndpoint(share.Stream, share.Consumer)} {
		allowIfUsable(apiPrefix+endpoint, share.APIPrefix()+"."+endpoint)
	}
	for _, subject := range []string{ackSubject(share.Stream, share.Consumer), flowControlSubject(share.Stream, share.Consumer)} {
		allowIfUsable(subject, subject)
	}

	if user.canReceive(share.DeliverSubject()) != No {
		c.Subscribe.Allow = append(c.Subscribe.Allow, share.DeliverSubject())
	}
	if user.canGetReplies() == Yes {
		c.Subscribe.Allow = append(c.Subscribe.Allow, c.ownInbox)
	}

	// An empty allow list would allow everything.
	for _, patterns := range []*bus.SubjectPatterns{&c.Publish, &c.Subscribe} {
		if len(patterns.Allow) == 0 {
			patterns.Deny = []string{">"}
		}
	}
	return c
}

// landings returns the places in the other account at which its users get the access in question.
func (cr crossing) landings() []landing {
	switch {
	case cr.share.Kind != bus.ShareConsumer:
		return cr.from.landingsOfSubjects(cr.share)
	case cr.share.To == cr.from.account.Name:
		// A user's access to the origin doesn't prove that the shared consumer passes those messages on.
		landings := cr.from.landingsAtOrigin(cr.share)
		for i := range landings {
			landings[i].certainty = Possibly
		}
		return landings
	case cr.from.verb != Read: // reading a copy changes nothing here
		return nil
	}

	// The other account may copy our stream through the shared consumer.
	var landings []landing
	for _, part := range cr.from.holdingStreams {
		if part.Name == cr.share.Stream || part.Name == wildcardName {
			landings = append(landings, landing{Read, location{vertex{external, cr.share.Stream, cr.share.APIPrefix()}, part.subject, Possibly}})
		}
	}
	return landings
}

// landingsOfSubjects returns the parts of shared subjects, or of a shared service, that give access to the messages of t.
// They have the names that the other account uses.
func (t *trace) landingsOfSubjects(share bus.AppShare) (landings []landing) {
	ours, theirs, isInbound := subjectsOfShare(share, t.account.Name)
	verb := Read
	if isInbound {
		verb = Write
	}

	// Try each subject that matters in our account on its own.
	var tried []string
	for _, subject := range t.relevantSubjects() {
		part, overlaps := wildcard.Intersect(ours, subject)
		if !overlaps || slices.Contains(tried, part) {
			continue
		}
		tried = append(tried, part)
		if v := t.answerClient(t.shareClient(share, part)).Verdict; v != No {
			renamed, _ := sourceTemplate(ours).mapTo(sourceTemplate(theirs), part)
			landings = append(landings, landing{verb, location{subject: renamed, certainty: v}})
		}
	}

	// If some settings are unknown, any other part of the share may matter too.
	if t.answerClient(t.shareClient(share, ours).withDenied(tried...)).Verdict != No {
		landings = append(landings, landing{verb, location{subject: theirs, certainty: Possibly}})
	}
	return landings
}

// relevantSubjects returns the core NATS subjects through which a client may get at the messages of t.
func (t *trace) relevantSubjects() (subjects []string) {
	locations := slices.Concat(t.subjects, t.entryPoints)
	for _, part := range t.holdingStreams {
		locations = slices.Concat(locations, part.subjectEntryPoints, part.streamEntryPoints)
		for _, consumer := range part.consumers {
			if consumer.Config.DeliverSubject != "" {
				subjects = append(subjects, consumer.Config.DeliverSubject)
			}
		}
	}

	for _, l := range locations {
		if l.stage == published {
			subjects = append(subjects, l.subject)
		}
	}
	return subjects
}

// landingsAtOrigin returns the parts of another account's stream from which the messages of t come. share is the
// consumer through which our account mirrors or sources that stream.
func (t *trace) landingsAtOrigin(share bus.AppShare) (landings []landing) {
	origin := vertex{stage: stored, stream: share.Stream}
	addOrigins := func(verb Verb, entryPoints []location, atMost Verdict) {
		if atMost == No {
			return
		}
		if t.hasUnknownStream { // that stream might copy from there
			landings = append(landings, landing{verb, location{origin, ">", Possibly}})
		}
		for _, l := range entryPoints {
			if l.vertex == (vertex{external, share.Stream, share.APIPrefix()}) {
				landings = append(landings, landing{verb, location{origin, l.subject, min(atMost, l.certainty)}})
			}
		}
	}

	// Whoever can read or write the origin of the messages can do the same to them.
	if t.verb != Delete {
		addOrigins(t.verb, t.entryPoints, Yes)
		return landings
	}

	// The other account can't delete from our streams directly. At most, its new messages replace old ones.
	for _, part := range t.holdingStreams {
		if !part.Sealed {
			addOrigins(Write, part.subjectEntryPoints, min(Possibly, part.ifSetting(part.MaxPerSubject > 0)))
			addOrigins(Write, part.streamEntryPoints, min(Possibly, part.ifSetting(part.AllowRollup)))
		}
	}
	return landings
}

// traceLanding follows the messages of a landing through the account that cr leads to.
func (in *Inquiry) traceLanding(cr crossing, l landing) *trace {
	t := newTrace(l.verb, cr.to, in.streamsOf(cr.to))
	start := location{l.vertex, l.subject, Yes}

	switch {
	case l.stage == stored:
		if _, exists := t.findStream(l.stream); !exists { // whoever creates the stream decides what is in it
			t.addStream(unknownStream(l.stream))
		}
		t.record(t.locateStored(start))
	case l.verb == Write:
		t.entryPoints = t.flow.entryPoints(start)
	default:
		t.record(append(t.flow.reachableFrom(start), t.locateEarlierImports(cr.share, start)...))
	}
	return t
}

// locateEarlierImports returns where streams keep shared messages from a time when they still captured them.
func (t *trace) locateEarlierImports(share bus.AppShare, arrival location) (locations []location) {
	imported, _, _ := subjectsOfShare(share, t.account.Name)
	for _, s := range t.streams {
		stillCaptures := slices.ContainsFunc(s.Subjects, func(subject string) bool { return wildcard.Overlaps(subject, imported) })
		if slices.Contains(s.storedSubjects, imported) && !stillCaptures {
			locations = append(locations, t.flow.copiesOf(location{s.storedVertex(), arrival.subject, Possibly})...)
		}
	}
	return locations
}

// answerClient returns whether and how c, a client of the other account, has the access in question through cr.
func (cr crossing) answerClient(c client) (answer Answer) {
	if cr.share.Kind == bus.ShareConsumer && cr.share.To == cr.to.Name {
		answer.keepBest(cr.byUsingSharedConsumer(c), cr.fromCertainty)
	}
	for _, t := range cr.traces {
		answer.keepBest(t.answerClient(c), t.certainty)
	}

	answer.How = fmt.Sprintf("%s in account %s, through a share", answer.How, cr.to.Name)
	answer.Through = cr.to.Name
	return answer
}

// byUsingSharedConsumer returns the way in which c, a client of the importing account, can use the shared consumer of cr.
func (cr crossing) byUsingSharedConsumer(c client) Answer {
	share := cr.share
	answer := cr.from.answerClient(sharedConsumerClient(share, c))
	answer.Remedy = fmt.Sprintf("deny publishing to %s.>, %s and %s, and deny subscribing to %s", share.APIPrefix(),
		ackSubject(share.Stream, share.Consumer), flowControlSubject(share.Stream, share.Consumer), share.DeliverSubject())

	// Whatever the account can do with the consumer, a stream that copies through it can do too.
	answer.keepBest(c.bySettingUpStream("setting up a stream that copies "+share.Name()), cr.account.Verdict)
	if cr.from.verb == Read {
		answer.keepBest(c.byOverhearing(), Possibly)
	}
	return answer
}

// holder describes what the other account can do as a whole, for the list of a review.
func (cr crossing) holder() Holder {
	answer := Answer{Verdict: cr.account.Verdict, How: cr.account.How, Remedy: "remove the share " + cr.share.String()}
	switch {
	case cr.via != "":
		answer.How += ", through shares of account " + string(cr.via)
	case cr.share.Kind != bus.ShareConsumer || cr.share.To == cr.to.Name: // otherwise How already names the other account's stream
		answer.How += ", through a share"
	}
	return Holder{Kind: "account", Name: string(cr.to.Name), Answer: answer}
}

func publishOnlyPermissions(subject string) bus.AccountRights {
	return bus.AccountRights{
		Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: []string{subject}}, Subscribe: bus.SubjectPatterns{Deny: []string{">"}},
	}
}

func subscribeOnlyPermissions(subject string) bus.AccountRights {
	r := publishOnlyPermissions(subject)
	r.Publish, r.Subscribe = r.Subscribe, r.Publish
	return r
}
