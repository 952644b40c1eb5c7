package shareset

import (
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
)

// IndirectShare is an unintended effect of two shares from the same exporter. A request to the shared service is a
// message in the exporter's account, so nats-server also delivers it to the importer of the shared subjects.
type IndirectShare struct {
	Service  bus.AppShare // its importer sends the requests
	Subjects bus.AppShare // its importer can read them
}

// IndirectShares finds the pairs of shares that let one account's messages reach a third account. This happens if an
// account exports a service to one account, and overlapping subjects to another, which can then read the requests.
// [ValidateShares] accepts these pairs, but rejects every other chain of shares.
func IndirectShares(shares []bus.AppShare) (pairs []IndirectShare) {
	for _, service := range shares {
		for _, subjects := range shares {
			hasRightKinds := service.Kind == bus.ShareService && subjects.Kind == bus.ShareSubjects
			reachesThirdAccount := service.From == subjects.From && service.To != subjects.To
			if hasRightKinds && reachesThirdAccount && wildcard.Overlaps(service.Subject, subjects.Subject) {
				pairs = append(pairs, IndirectShare{Service: service, Subjects: subjects})
			}
		}
	}
	return pairs
}

// Includes reports whether share is one of the two.
func (i IndirectShare) Includes(share bus.AppShare) bool {
	return share == i.Service || share == i.Subjects
}

// String says who can read what, as a warning.
func (i IndirectShare) String() string {
	overlap, _ := wildcard.Intersect(i.Service.Subject, i.Subjects.Subject) // they overlap
	return fmt.Sprintf("account %s can read the requests that account %s sends to %s on %s, because %[3]s shares the subjects %[5]s with %[1]s",
		i.Subjects.To, i.Service.To, i.Service.From, overlap, i.Subjects.Subject)
}
