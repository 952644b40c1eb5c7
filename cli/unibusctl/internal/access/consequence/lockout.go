package consequence

import (
	"fmt"
	"slices"

	"unibus.internal/bus"
)

// DescribeLockout returns what still keeps out a user whose suspension or expiry has been lifted. current is their
// access after that change. It returns nil if all their logins work as before.
func DescribeLockout(current bus.UserAccess) (notes []Note) {
	user := current.User
	if user.Expired {
		notes = append(notes, Note{
			Text:      fmt.Sprintf("the access of %s has expired, so they still can't log in. To extend it", user.Handle),
			Command:   bus.Command("unibusctl user set %s --expires 30d", user.Handle),
			IsWarning: true,
		})
	}

	lost := unreplacedTokens(current.Tokens)
	invalid := fmt.Sprintf("The earlier login tokens of %s are permanently invalid", user.Handle)
	if user.Machine {
		for _, t := range lost {
			notes = append(notes, Note{Text: invalid + ". To create a new one for " + describeTarget(t), Command: CreateTokenCommand(t)})
		}
	} else if len(lost) > 0 { // only the person may see their tokens
		notes = append(notes, Note{Text: invalid + ". They can create new ones with `unibusctl token create`"})
	}

	if slices.ContainsFunc(current.Workloads, func(w bus.WorkloadInfo) bool { return w.Ended == "" }) {
		notes = append(notes, Note{
			Text: fmt.Sprintf("Pods that log in as %s need a token from after the suspension or expiry. Wait for their tokens to renew, or "+
				"recreate the pods", user.Handle),
		})
	}
	return notes
}

// unreplacedTokens returns a token that ended with a gap in its user's access for each purpose that no working token serves.
// It takes the newest, because a rotation has shortened the lifetime of any before it.
func unreplacedTokens(tokens []bus.LoginTokenInfo) (lost []bus.LoginTokenInfo) {
	type purpose struct {
		account bus.AppAccount
		isLeaf  bool
	}
	isCovered := map[purpose]bool{}
	for _, t := range tokens {
		if t.Ended == "" {
			isCovered[purpose{t.Account, t.Leaf}] = true
		}
	}

	newestFirst := slices.SortedStableFunc(slices.Values(tokens), func(x, y bus.LoginTokenInfo) int { return y.CreatedAt.Compare(x.CreatedAt) })
	for _, t := range newestFirst {
		if p := (purpose{t.Account, t.Leaf}); t.Ended == bus.TokenInterrupted && !isCovered[p] {
			lost = append(lost, t)
			isCovered[p] = true
		}
	}
	return lost
}
