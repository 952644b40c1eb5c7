package offboard

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/internal/control/record"
)

// maxEndRounds limits how often End looks again for secrets that were created with a key while it was being ended.
const maxEndRounds = 5

// EndOptions configures End.
type EndOptions struct {
	OnlyUndecided bool          // leave the secrets that an admin has kept
	Caller        string        // the caller's nkey, which End never ends; empty for an operator
	Timeout       time.Duration // for each request
	Now           func() time.Time
}

// EndResult says what End has done, even if it failed.
type EndResult struct {
	Changes []bus.Change      // one for each secret that was ended; some may not be confirmed
	After   *bus.DepartedUser // what the user still knows; nil if that is unknown
}

// End ends the working secrets that a user without access knows. It returns nil only after the cluster has reported that
// none is left. If one secret can't be ended, it still ends the others.
func End(ctx context.Context, c Cluster, user string, o EndOptions) (result EndResult, err error) {
	for round := 0; ; round++ {
		var readErr error
		if result.After, readErr = readDeparted(ctx, c, user, o); readErr != nil {
			return result, cmp.Or(err, readErr)
		}

		known := result.After.Left
		if o.OnlyUndecided {
			known = result.After.Undecided
		}
		switch {
		case record.CountSecrets(known) == 0:
			return result, nil
		case err != nil:
			return result, err
		case round == maxEndRounds:
			return result, bus.E(bus.Conflict, "new secrets keep appearing")
		}

		var changes []bus.Change
		changes, err = endEach(ctx, c, ListSecrets(known), o)
		result.Changes = append(result.Changes, changes...)
	}
}

// readDeparted returns what user still knows. It fails if they have access, for example with a newer key.
func readDeparted(ctx context.Context, c Cluster, user string, o EndOptions) (*bus.DepartedUser, error) {
	ctx, cancel := context.WithTimeout(ctx, o.Timeout)
	defer cancel()

	departed, err := FindDeparted(ctx, c, user, o.Now())
	switch {
	case err != nil:
		return nil, err
	case len(departed) == 0:
		return nil, bus.E(bus.Conflict, "the user still has access, so replace or revoke each secret separately")
	}
	return &departed[0], nil
}

// endEach ends the secrets in order, and returns the first error. It stops early only if the cluster is unavailable.
func endEach(ctx context.Context, c Cluster, secrets []Secret, o EndOptions) (changes []bus.Change, firstErr error) {
	for _, secret := range secrets {
		change, err := endOne(ctx, c, secret, o)
		if err == nil {
			changes = append(changes, change)
			continue
		}

		err = fmt.Errorf("couldn't %s: %w", secret.Action, err)
		if bus.CodeOf(err) == bus.Unavailable || ctx.Err() != nil {
			return changes, err
		}
		firstErr = cmp.Or(firstErr, err)
	}
	return changes, firstErr
}

func endOne(ctx context.Context, c Cluster, secret Secret, o EndOptions) (bus.Change, error) {
	if secret.key != "" && secret.key == o.Caller {
		return bus.Change{}, bus.E(bus.Conflict, "you are using that key yourself, so another admin has to end it")
	}

	ctx, cancel := context.WithTimeout(ctx, o.Timeout)
	defer cancel()
	return secret.end(ctx, c)
}

// Keep stores the decision to keep the secrets that a user without access knows. An error for which NeedsUpgrade is true
// means that the cluster can't store that decision yet.
func Keep(ctx context.Context, c Cluster, user string) (bus.Change, error) {
	change, err := c.KeepSecrets(ctx, user)
	if clierr.IsUnknownRoute(err) {
		err = bus.E(bus.Conflict, "the cluster can't store the decision to keep secrets until all its nodes are upgraded").
			WithReason(bus.ReasonKeepNeedsUpgrade).WithHint("unibusctl status")
	}
	return change, err
}

// NeedsUpgrade reports whether Keep failed only because the cluster's upgrade isn't finished.
func NeedsUpgrade(err error) bool {
	reason, _ := bus.ReasonOf(err)
	return reason == bus.ReasonKeepNeedsUpgrade
}
