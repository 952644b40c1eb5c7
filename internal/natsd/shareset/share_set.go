package shareset

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
)

// MaxShares limits the shares of a cluster, because each server repeats their list in every connection event.
const MaxShares = 100

// ValidateShares returns an error unless a cluster with these application accounts can have all of the shares.
func ValidateShares(shares []bus.AppShare, accounts []bus.AppAccount) error {
	for i, s := range shares {
		if err := ValidateAmong(s, shares[:i], accounts); err != nil {
			return err
		}
	}
	return nil
}

// ValidateAmong returns an error unless s is valid and can be added to a cluster that has the given shares and
// application accounts. Both of its accounts must exist, and it must not conflict with another share or create an
// import cycle.
func ValidateAmong(s bus.AppShare, existing []bus.AppShare, accounts []bus.AppAccount) error {
	if err := s.Validate(); err != nil {
		return err
	}
	for _, account := range []bus.AppAccount{s.From, s.To} {
		if !slices.Contains(accounts, account) {
			return bus.E(bus.Invalid, "a share refers to %s, which is not a declared application account", account)
		}
	}

	if len(existing) >= MaxShares {
		return bus.E(bus.Invalid, "a cluster can have at most %d shares", MaxShares)
	}
	for _, other := range existing {
		if err := checkConflict(s, other); err != nil {
			return err
		}
	}
	return checkServiceCycles(append(slices.Clone(existing), s))
}

// checkServiceCycles rejects service shares (exports between accounts) in which nats-server could find an import cycle,
// and then fail to start. The server takes the name under which a service is imported, and follows every further import
// of a subject that overlaps that name. Its order differs from start to start, so any possible cycle is rejected.
// shares is modified.
func checkServiceCycles(shares []bus.AppShare) error {
	services := slices.DeleteFunc(shares, func(s bus.AppShare) bool { return s.Kind != bus.ShareService })
	for _, s := range services {
		if closing, isCycle := findImportCycle(s, services, s.From, map[bus.AppAccount]bool{s.To: true}); isCycle {
			return bus.E(bus.Invalid,
				"nats-server could see an import cycle between service %s of %s and %s of %s: rename the service in %s with as=NAME",
				s.Subject, s.From, closing.Subject, closing.From, s.To)
		}
	}
	return nil
}

// findImportCycle predicts whether nats-server would see an import cycle when it loads the service share s. A share
// lets the account To import a service from the account From.
//
// For example, s lets A import "time" from B. If B imports "time" from C, and C imports it from A, the search arrives
// back at A. It then returns C's import, which closes the cycle.
//
// The search is recursive. account is the account that it has reached, and visited holds those passed earlier. The
// first call passes s.From, with s.To marked as visited.
func findImportCycle(s bus.AppShare, services []bus.AppShare, account bus.AppAccount, visited map[bus.AppAccount]bool) (closingImport bus.AppShare, isCycle bool) {
	for _, next := range services {
		// Follow only account's own imports, and only those that could carry on a request for s. At every depth, that
		// means a subject that overlaps the name under which s is imported.
		if next.To != account || !wildcard.Overlaps(next.Subject, s.ImportedAs()) {
			continue
		}
		if visited[next.From] {
			return next, true
		}

		// Mark the account at the same point as nats-server does. The server doesn't clear the mark when it backtracks,
		// so neither does this copy of its search.
		visited[account] = true
		if closingImport, isCycle = findImportCycle(s, services, next.From, visited); isCycle {
			return closingImport, true
		}
	}
	return bus.AppShare{}, false
}

// checkConflict returns an Invalid error if s and other can't both be configured: they are duplicates, share the same
// consumer ambiguously, overlap in the importing account, or form a chain that re-exports an import.
func checkConflict(s bus.AppShare, other bus.AppShare) error {
	isSameConsumer := s.Kind == bus.ShareConsumer && other.Kind == bus.ShareConsumer && s.Name() == other.Name()
	bothHavePatterns := s.Kind != bus.ShareConsumer && other.Kind != bus.ShareConsumer
	isSameSubjects := s.Kind == bus.ShareSubjects && other.Kind == bus.ShareSubjects && s.From == other.From && s.Subject == other.Subject

	switch {
	case s == other:
		return bus.E(bus.Invalid, "the share %q is given twice", s)
	case isSameConsumer && s.From == other.From:
		return bus.E(bus.Invalid,
			"%s already shares the consumer %s with %s. Two accounts would take each other's messages, so create another consumer for %s",
			s.From, s.Name(), other.To, s.To)
	case isSameConsumer && (s.To == other.To || s.To == other.From || s.From == other.To):
		// The subject of an ack names the stream and the consumer, but no account.
		return bus.E(bus.Invalid, "%s and %s both share a consumer %s, whose acks would get mixed up: give one of them another name",
			other.From, s.From, s.Name())
	case isSameSubjects && s.To == other.To:
		// With two such imports, nats-server neither reloads nor starts.
		return bus.E(bus.Invalid, "%s already imports %s from %s as %s: to rename it, remove that share first",
			s.To, s.Subject, s.From, other.ImportedAs())
	case bothHavePatterns && s.To == other.To && wildcard.Overlaps(s.ImportedAs(), other.ImportedAs()):
		return bus.E(bus.Invalid, "in account %s, %s from %s overlaps %s from %s: rename one of them with as=NAME",
			s.To, s.ImportedAs(), s.From, other.ImportedAs(), other.From)
	case reexports(s, other):
		return reexportError(s, other)
	case reexports(other, s):
		return reexportError(other, s)
	}
	return nil
}

// reexports reports whether s exports what its account imports through first. nats-server follows such a chain, and so
// would connect two accounts that have no share between them.
func reexports(s bus.AppShare, first bus.AppShare) bool {
	return s.Kind != bus.ShareConsumer && s.Kind == first.Kind && s.From == first.To && wildcard.Overlaps(s.Subject, first.ImportedAs())
}

func reexportError(second, first bus.AppShare) error {
	return bus.E(bus.Invalid,
		"%s would pass on to %s, as %s, the %s that it imports from %s: rename that import with as=NAME, or share it directly",
		second.From, second.To, second.Subject, first.ImportedAs(), first.From)
}
