package shareset

import (
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
)

// IndirectShare is an unintended effect of two shares. A request to a shared service is a message both in the caller's
// account and in the service's. If either account shares overlapping subjects, nats-server also delivers the request to
// their importer.
type IndirectShare struct {
	Service  bus.AppShare // its importer sends the requests
	Subjects bus.AppShare // its importer can read them
}

// IndirectShares finds the pairs of shares that let a third account read the requests to a service.
// [ValidateShares] accepts these pairs, but rejects every other chain of shares.
func IndirectShares(shares []bus.AppShare) (pairs []IndirectShare) {
	for _, service := range shares {
		for _, subjects := range shares {
			hasRightKinds := service.Kind == bus.ShareService && subjects.Kind == bus.ShareSubjects
			reachesThirdAccount := service.Involves(subjects.From) && !service.Involves(subjects.To)
			pair := IndirectShare{Service: service, Subjects: subjects}
			if hasRightKinds && reachesThirdAccount && wildcard.Overlaps(pair.requestSubject(), subjects.Subject) {
				pairs = append(pairs, pair)
			}
		}
	}
	return pairs
}

// requestSubject returns the pattern that the requests have in the account that shares the subjects.
func (i IndirectShare) requestSubject() string {
	if i.Subjects.From == i.Service.To {
		return i.Service.ImportedAs()
	}
	return i.Service.Subject
}

// Includes reports whether share is one of the two.
func (i IndirectShare) Includes(share bus.AppShare) bool {
	return share == i.Service || share == i.Subjects
}

// String says who can read what, as a warning.
func (i IndirectShare) String() string {
	overlap, _ := wildcard.Intersect(i.requestSubject(), i.Subjects.Subject) // they overlap
	return fmt.Sprintf("account %s can read the requests that account %s sends to %s on %s, because %s shares the subjects %s with %[1]s",
		i.Subjects.To, i.Service.To, i.Service.From, overlap, i.Subjects.From, i.Subjects.Subject)
}
