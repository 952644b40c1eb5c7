package bus

import (
	"slices"

	"unibus.internal/bus/internal/wildcard"
)

// MaxShares bounds the shares of a cluster, whose list each server repeats in every event of a connection.
const MaxShares = 100

// ValidateShares returns an error unless a cluster with these application accounts can have all of the shares.
func ValidateShares(shares []AppShare, accounts []AppAccount) error {
	for i, s := range shares {
		if err := s.ValidateAmong(shares[:i], accounts); err != nil {
			return err
		}
	}
	return nil
}

// ValidateAmong returns an error unless the share is valid, and can be added to a cluster with these shares and application
// accounts.
func (s AppShare) ValidateAmong(others []AppShare, accounts []AppAccount) error {
	if err := s.Validate(); err != nil {
		return err
	}
	for _, side := range []AppAccount{s.From, s.To} {
		if !slices.Contains(accounts, side) {
			return E(Invalid, "a share refers to %s, which is not a declared application account", side)
		}
	}
	if len(others) >= MaxShares {
		return E(Invalid, "a cluster can have at most %d shares", MaxShares)
	}
	for _, other := range others {
		if err := s.checkConflict(other); err != nil {
			return err
		}
	}
	return checkServiceCircles(append(slices.Clone(others), s))
}

// checkServiceCircles refuses shared services in which nats-server would find an import cycle, and then not start. The server
// takes the importer's name for a service, and follows every import whose exporter uses a matching name. It does so in an
// order that differs from start to start.
func checkServiceCircles(shares []AppShare) error {
	services := slices.DeleteFunc(shares, func(s AppShare) bool { return s.Kind != ShareService })
	for _, s := range services {
		if again, isCircle := s.followName(services, s.From, map[AppAccount]bool{s.To: true}); isCircle {
			return E(Invalid,
				"nats-server could see an import cycle between service %s of %s and %s of %s: rename the service in %s with as=NAME",
				s.Subject, s.From, again.Subject, again.From, s.To)
		}
	}
	return nil
}

// followName repeats the server's search for a cycle, from account. It follows each import whose subject at the exporter overlaps
// the name under which s is imported. isLeft marks the accounts that the search has passed. It returns the first import that leads
// back to one of them.
func (s AppShare) followName(services []AppShare, account AppAccount, isLeft map[AppAccount]bool) (again AppShare, isCircle bool) {
	for _, next := range services {
		if next.To != account || !wildcard.Overlaps(next.Subject, s.ImportedAs()) {
			continue
		}
		if isLeft[next.From] {
			return next, true
		}
		isLeft[account] = true
		if again, isCircle = s.followName(services, next.From, isLeft); isCircle {
			return again, true
		}
	}
	return AppShare{}, false
}

func (s AppShare) checkConflict(other AppShare) error {
	isSameConsumer := s.Kind == ShareConsumer && other.Kind == ShareConsumer && s.Name() == other.Name()
	bothHavePatterns := s.Kind != ShareConsumer && other.Kind != ShareConsumer
	isSameSubjects := s.Kind == ShareSubjects && other.Kind == ShareSubjects && s.From == other.From && s.Subject == other.Subject
	switch {
	case s == other:
		return E(Invalid, "the share %q is given twice", s)
	case isSameConsumer && s.From == other.From:
		return E(Invalid,
			"%s already shares the consumer %s with %s. Two accounts would take each other's messages, so create another consumer for %s",
			s.From, s.Name(), other.To, s.To)
	case isSameConsumer && (s.To == other.To || s.To == other.From || s.From == other.To):
		// The subject of an ack names the stream and the consumer, but no account.
		return E(Invalid, "%s and %s both share a consumer %s, whose acks would get mixed up: give one of them another name", other.From, s.From, s.Name())
	case isSameSubjects && s.To == other.To:
		// With two such imports, nats-server neither reloads nor starts.
		return E(Invalid, "%s already imports %s from %s as %s: to rename it, remove that share first",
			s.To, s.Subject, s.From, other.ImportedAs())
	case bothHavePatterns && s.To == other.To && wildcard.Overlaps(s.ImportedAs(), other.ImportedAs()):
		return E(Invalid, "in account %s, %s from %s overlaps %s from %s: rename one of them with as=NAME",
			s.To, s.ImportedAs(), s.From, other.ImportedAs(), other.From)
	case s.passesOn(other):
		return errPassedOn(s, other)
	case other.passesOn(s):
		return errPassedOn(other, s)
	}
	return nil
}

// passesOn reports whether s exports what its account imports through first. nats-server follows such a chain, and so would
// connect two accounts that no share names together.
func (s AppShare) passesOn(first AppShare) bool {
	return s.Kind != ShareConsumer && s.Kind == first.Kind && s.From == first.To && wildcard.Overlaps(s.Subject, first.ImportedAs())
}

func errPassedOn(second, first AppShare) error {
	return E(Invalid,
		"%s would pass on to %s, as %s, the %s that it imports from %s: rename that import with as=NAME, or share it directly",
		second.From, second.To, second.Subject, first.ImportedAs(), first.From)
}
