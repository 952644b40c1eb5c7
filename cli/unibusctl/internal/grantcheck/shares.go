package grantcheck

import "unibus.internal/bus"

// reviewShares adds the other accounts that have access. It treats each one as a client with the permissions of its share.
func (in *Inquiry) reviewShares(r *Review, shares []bus.AppShare) {
	here := in.account.Name
	add := func(other bus.AppAccount, rights bus.AccountRights, through string) {
		a := in.answerClient(newClient(rights, bus.HandlePlaceholder, true))
		r.add(Holder{Kind: "account", Name: string(other), Answer: Answer{a.Verdict, a.How + ", through " + through}})
	}
	for _, s := range shares {
		switch {
		case s.From == here && s.Kind == bus.ShareSubjects:
			add(s.To, subscriberOf(s.Subject), "a share")
		case s.From == here && s.Kind == bus.ShareService:
			add(s.To, publisherOf(s.Subject), "a share")
		case s.From == here:
			add(s.To, bus.AccountRights{
				Mode: bus.AccountPatterns, Presets: []bus.Preset{bus.Preset("consume:" + s.Name())}, Inbox: bus.PrivateInbox,
				Subscribe: bus.SubjectPatterns{Allow: []string{s.DeliverSubject()}},
			}, "a share")
		case s.To == here && s.Kind == bus.ShareSubjects:
			add(s.From, publisherOf(s.ImportedAs()), "a share")
		case s.To == here && s.Kind == bus.ShareService:
			add(s.From, subscriberOf(s.ImportedAs()), "a share")
		case s.To == here:
			r.add(Holder{Kind: "account", Name: string(s.From), Answer: in.answerForOrigin(s)})
		}
	}
	for _, pair := range bus.IndirectShares(shares) {
		through := "shares of account " + string(pair.Service.From)
		switch here {
		case pair.Service.To:
			add(pair.Subjects.To, subscriberOf(importedPart(pair.Service, pair.Subjects.Subject)), through)
		case pair.Subjects.To:
			add(pair.Service.To, publisherOf(importedPart(pair.Subjects, pair.Service.Subject)), through)
		}
	}
}

// answerForOrigin answers for an account whose stream may be copied into this one through a shared consumer.
func (in *Inquiry) answerForOrigin(share bus.AppShare) (a Answer) {
	how := "using its own stream " + share.Stream + ", which this account copies"
	check := func(entrances []location, limit Verdict) {
		a.consider(how, Possibly, limit, yesIf(in.hasUnknown))
		for _, l := range entrances {
			a.consider(how, limit, l.certainty, yesIf(l.node == node{external, share.Stream, share.APIPrefix()}))
		}
	}
	if in.Verb != Delete {
		check(in.entrances, Yes)
		return a
	}
	for _, s := range in.stores {
		check(s.allEntrances, min(Possibly, s.has(s.MaxPerSubject > 0 || s.AllowRollup)))
	}
	return a
}

// importedPart returns the importer's name for the part of a share that matches subject. The two must overlap.
func importedPart(share bus.AppShare, subject string) string {
	part, _ := sourceTemplate(share.Subject).mapTo(sourceTemplate(share.ImportedAs()), subject)
	return part
}

func publisherOf(subject string) bus.AccountRights {
	return bus.AccountRights{
		Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: []string{subject}}, Subscribe: bus.SubjectPatterns{Deny: []string{">"}},
	}
}

func subscriberOf(subject string) bus.AccountRights {
	r := publisherOf(subject)
	r.Publish, r.Subscribe = r.Subscribe, r.Publish
	return r
}
