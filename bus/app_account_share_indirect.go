package bus

import (
	"fmt"

	"unibus.internal/bus/internal/wildcard"
)

// IndirectShare is what two shares of one exporter give together, although neither says so. A request to the shared service is a
// message in the exporter's account, and nats-server passes it on to the importer of the shared subjects.
type IndirectShare struct {
	Service  AppShare // its importer sends the requests
	Subjects AppShare // its importer can read them
}

// IndirectShares returns each pair of shares through which the messages of one account reach a third one. [ValidateShares]
// accepts these pairs, and refuses every other chain.
func IndirectShares(shares []AppShare) (all []IndirectShare) {
	for _, service := range shares {
		for _, subjects := range shares {
			hasBothForms := service.Kind == ShareService && subjects.Kind == ShareSubjects
			hasThreeAccounts := service.From == subjects.From && service.To != subjects.To
			if hasBothForms && hasThreeAccounts && wildcard.Overlaps(service.Subject, subjects.Subject) {
				all = append(all, IndirectShare{Service: service, Subjects: subjects})
			}
		}
	}
	return all
}

// Includes reports whether share is one of the two.
func (i IndirectShare) Includes(share AppShare) bool {
	return share == i.Service || share == i.Subjects
}

// String says who can read what, as a warning.
func (i IndirectShare) String() string {
	both, _ := wildcard.Intersect(i.Service.Subject, i.Subjects.Subject) // they overlap
	return fmt.Sprintf("account %s can read the requests that account %s sends to %s on %s, because %[3]s shares the subjects %[5]s with %[1]s",
		i.Subjects.To, i.Service.To, i.Service.From, both, i.Subjects.Subject)
}
