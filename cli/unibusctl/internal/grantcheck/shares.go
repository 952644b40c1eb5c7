package grantcheck

import "unibus.internal/bus"

// reviewShares adds to r the other accounts that have the access in question through a share. A share is an export from
// the account share.From, which the account share.To imports.
//
// It treats each other account as if it were a client of ours, with the permissions that the share amounts to.
func (in *Inquiry) reviewShares(r *Review, shares []bus.AppShare) {
	account := in.account.Name
	addAsClient := func(other bus.AppAccount, permissions bus.AccountRights, through string) {
		// The client has no username, so it gets a placeholder. Its wildcards mean only what they say.
		answer := in.answerClient(newClient(permissions, bus.HandlePlaceholder, true /* strictWildcards */))
		r.add(Holder{Kind: "account", Name: string(other), Answer: Answer{answer.Verdict, answer.How + ", through " + through}})
	}

	// Shared subjects flow from the exporter to the importer, and a service's requests flow the other way. The account
	// that receives messages is like a subscriber, and the one that sends them is like a publisher.
	for _, share := range shares {
		switch {
		case share.From == account && share.Kind == bus.ShareSubjects: // we send on these subjects
			addAsClient(share.To, subscribeOnlyPermissions(share.Subject), "a share")
		case share.From == account && share.Kind == bus.ShareService: // we receive these requests
			addAsClient(share.To, publishOnlyPermissions(share.Subject), "a share")
		case share.From == account: // the other account reads one of our streams through a shared consumer
			addAsClient(share.To, bus.AccountRights{
				Mode: bus.AccountPatterns, Presets: []bus.Preset{bus.Preset("consume:" + share.Name())}, Inbox: bus.PrivateInbox,
				Subscribe: bus.SubjectPatterns{Allow: []string{share.DeliverSubject()}},
			}, "a share")
		case share.To == account && share.Kind == bus.ShareSubjects: // we receive on these subjects
			addAsClient(share.From, publishOnlyPermissions(share.ImportedAs()), "a share")
		case share.To == account && share.Kind == bus.ShareService: // we send these requests
			addAsClient(share.From, subscribeOnlyPermissions(share.ImportedAs()), "a share")
		case share.To == account: // we read one of its streams through a shared consumer
			r.add(Holder{Kind: "account", Name: string(share.From), Answer: in.answerForExporter(share)})
		}
	}

	// Messages can also pass through a third account. If that exports a service to A (pair.Service.To), and overlapping
	// subjects to B (pair.Subjects.To), then B receives A's requests. importerNameFor gives the overlap of the two
	// shares, under the name that it has in our account.
	for _, pair := range bus.IndirectShares(shares) {
		through := "shares of account " + string(pair.Service.From)
		switch account {
		case pair.Service.To: // we are A, so B can read
			addAsClient(pair.Subjects.To, subscribeOnlyPermissions(importerNameFor(pair.Service, pair.Subjects.Subject)), through)
		case pair.Subjects.To: // we are B, so A can write
			addAsClient(pair.Service.To, publishOnlyPermissions(importerNameFor(pair.Subjects, pair.Service.Subject)), through)
		}
	}
}

// answerForExporter says whether another account has the access in question because our messages come from its stream.
// share is the consumer through which we mirror or source that stream.
func (in *Inquiry) answerForExporter(share bus.AppShare) (answer Answer) {
	how := "using its own stream " + share.Stream + ", which this account copies"

	// considerOrigins raises the answer, up to atMost, if the other account's stream is among entryPoints, the places
	// where the messages originate.
	//
	// A Verdict is No, Possibly or Yes. keepBest takes the weakest of its verdicts, and stores that if it beats the
	// answer so far.
	considerOrigins := func(entryPoints []location, atMost Verdict) {
		// A stream of ours whose settings are unknown might copy from there.
		answer.keepBest(how, Possibly, atMost, yesIf(in.hasUnknownStream))
		for _, l := range entryPoints {
			// Each entry point counts if it is that stream, identified by {stage, name, API prefix}.
			answer.keepBest(how, atMost, l.certainty, yesIf(l.vertex == vertex{external, share.Stream, share.APIPrefix()}))
		}
	}

	// Whoever owns the origin of the messages can read and write them.
	if in.Verb != Delete {
		considerOrigins(in.entryPoints, Yes)
		return answer
	}

	// The other account can't delete from our streams directly. At most, its new messages replace old ones. That needs
	// a stream with a per-subject limit or rollups, into which its messages flow.
	for _, s := range in.holdingStreams {
		considerOrigins(s.streamEntryPoints, min(Possibly, s.ifSetting(s.MaxPerSubject > 0 || s.AllowRollup)))
	}
	return answer
}

// importerNameFor returns the importer's name for the part of a share that matches subject. The two must overlap.
func importerNameFor(share bus.AppShare, subject string) string {
	part, _ := sourceTemplate(share.Subject).mapTo(sourceTemplate(share.ImportedAs()), subject)
	return part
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
