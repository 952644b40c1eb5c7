package plan

import (
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/migrate/oldconf"
)

// This file bounds the work of planning. Default permissions are copied for each user, each import is compared with the
// exports, and each import and mapping with the permissions of the account's users.

const (
	maxPatterns      = 400_000 // in the permissions of all users
	maxPatternBytes  = 8 << 20
	maxRules         = 5_000 // exports, imports and destinations of mappings
	maxUnfitSubjects = 5_000 // different subjects that no grant can express
	maxComparisons   = 5_000_000
)

// checkSize returns an error if the old installation is too large to plan.
func (p *planner) checkSize() error {
	var patterns, patternBytes, rules, comparisons int
	for _, a := range p.old.Accounts {
		accountPatterns := 0
		for _, u := range a.Users {
			for _, pattern := range patternsOf(u) {
				accountPatterns++
				patternBytes += len(pattern)
			}
			comparisons += subscribeComparisons(u.Permissions.Subscribe)
			if patterns+accountPatterns > maxPatterns || patternBytes > maxPatternBytes {
				return sizeError("the users' permissions have more than the limit of %d subjects or %d MiB, "+
					"counting shared permissions for each user", maxPatterns, maxPatternBytes>>20)
			}
		}
		patterns += accountPatterns

		accountRules := len(a.Imports)
		for _, mapping := range a.Mappings {
			accountRules += len(mapping.Destinations)
		}
		rules += accountRules + len(a.Exports)
		comparisons += accountRules * (len(a.Users) + accountPatterns)
	}

	switch {
	case rules > maxRules:
		return sizeError("the installation has %d exports, imports and mappings, but the limit is %d", rules, maxRules)
	case comparisons > maxComparisons:
		return sizeError("the permissions, imports and mappings would need %d comparisons, but the limit is %d", comparisons, maxComparisons)
	}
	return nil
}

// subscribeComparisons returns the work of reportTrailingStars and reportStricterDenies for one user.
func subscribeComparisons(subscribe bus.SubjectPatterns) int {
	compared := len(subscribe.Deny)
	for _, pattern := range subscribe.Allow {
		if strings.Contains(pattern, "*") {
			compared++
		}
	}
	return compared * (len(subscribe.Allow) + len(subscribe.Deny))
}

// widen is widenToFit, which is slow, with a cache. Beyond maxUnfitSubjects it returns ">", and checkUnfitSubjects fails.
func (p *planner) widen(subject string) string {
	if len(p.widened) > maxUnfitSubjects {
		return ">"
	}
	if p.widened[subject] == "" {
		p.widened[subject] = widenToFit(subject)
	}
	return p.widened[subject]
}

func (p *planner) checkUnfitSubjects() error {
	if len(p.widened) > maxUnfitSubjects {
		return sizeError("the users' permissions have more than the limit of %d subjects that no grant can express", maxUnfitSubjects)
	}
	return nil
}

func patternsOf(u oldconf.User) []string {
	publish, subscribe := u.Permissions.Publish, u.Permissions.Subscribe
	return slices.Concat(publish.Allow, publish.Deny, subscribe.Allow, subscribe.Deny)
}

func sizeError(format string, args ...any) error {
	return bus.E(bus.Invalid, format, args...).WithHint("plan a copy of the files without the entries that you don't need to migrate")
}
