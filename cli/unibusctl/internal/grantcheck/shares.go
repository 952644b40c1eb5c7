package grantcheck

import "unibus.internal/bus"

// reviewShares adds to r the other accounts that have access through a share (an export from one account, imported by
// another). It treats each of them as a client with the permissions that its share amounts to.
func (in *Inquiry) reviewShares(r *Review, shares []bus.AppShare) {
	account := in.account.Name
	add := func(other bus.AppAccount, permissions bus.AccountRights, through string) {
		answer := in.answerClient(newClient(permissions, bus.HandlePlaceholder, true /* strictWildcards */))
		r.add(Holder{Kind: "account", Name: string(other), Answer: Answer{answer.Verdict, answer.How + ", through " + through}})
	}

	// share.From is the exporter, and share.To the importer. The importer of subjects can read them, and the importer
	// of a service can publish requests to it. For the exporter it is the other way round.
	for _, share := range shares {
		switch {
		case share.From == account && share.Kind == bus.ShareSubjects:
			add(share.To, subscribeOnlyPermissions(share.Subject), "a share")
		case share.From == account && share.Kind == bus.ShareService:
			add(share.To, publishOnlyPermissions(share.Subject), "a share")
		case share.From == account: // a shared consumer of one of this account's streams
			add(share.To, bus.AccountRights{
				Mode: bus.AccountPatterns, Presets: []bus.Preset{bus.Preset("consume:" + share.Name())}, Inbox: bus.PrivateInbox,
				Subscribe: bus.SubjectPatterns{Allow: []string{share.DeliverSubject()}},
			}, "a share")
		case share.To == account && share.Kind == bus.ShareSubjects:
			add(share.From, publishOnlyPermissions(share.ImportedAs()), "a share")
		case share.To == account && share.Kind == bus.ShareService:
			add(share.From, subscribeOnlyPermissions(share.ImportedAs()), "a share")
		case share.To == account: // a shared consumer of the other account's stream
			r.add(Holder{Kind: "account", Name: string(share.From), Answer: in.answerForOrigin(share)})
		}
	}

	// If a third account shares both a service and overlapping subjects, the importer of the subjects can read the
	// requests that the importer of the service sends.
	for _, pair := range bus.IndirectShares(shares) {
		through := "shares of account " + string(pair.Service.From)
		switch account {
		case pair.Service.To:
			add(pair.Subjects.To, subscribeOnlyPermissions(importedPart(pair.Service, pair.Subjects.Subject)), through)
		case pair.Subjects.To:
			add(pair.Service.To, publishOnlyPermissions(importedPart(pair.Subjects, pair.Service.Subject)), through)
		}
	}
}

// answerForOrigin answers the access question for the account that exports share. The share is a consumer on one of
// that account's streams, through which the stream may be copied into the account in question.
func (in *Inquiry) answerForOrigin(share bus.AppShare) (a Answer) {
	how := "using its own stream " + share.Stream + ", which this account copies"

	// considerEntryPoints checks whether the exporter's stream is one of entryPoints, the places where the messages in
	// question can originate. If some stream's settings are unknown, it possibly is. keepBest takes the weakest of the
	// verdicts that it is given, and keeps the best result so far.
	considerEntryPoints := func(entryPoints []location, maxVerdict Verdict) {
		a.keepBest(how, Possibly, maxVerdict, yesIf(in.hasUnknownStream))
		for _, l := range entryPoints {
			a.keepBest(how, maxVerdict, l.certainty, yesIf(l.vertex == vertex{external, share.Stream, share.APIPrefix()}))
		}
	}

	if in.Verb != Delete {
		considerEntryPoints(in.entryPoints, Yes)
		return a
	}

	// The exporter can delete messages only by overwriting them, which needs a per-subject limit or rollups. Check each
	// stream that holds the messages.
	for _, s := range in.streamParts {
		considerEntryPoints(s.streamEntryPoints, min(Possibly, s.hasSetting(s.MaxPerSubject > 0 || s.AllowRollup)))
	}
	return a
}

// importedPart returns the importer's name for the part of a share that matches subject. The two must overlap.
func importedPart(share bus.AppShare, subject string) string {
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
